"""Mutants of the state machine, sessions, deduplication, replies, watches, frames and identities."""

from coord._client.proposals import Numbering, Outbox, Proposal
from coord._client.reads import Reads
from coord._client.session import OwnSession
from coord._client.watches import Watch
from coord._consensus.machine import key_commands
from coord._consensus.machine.config_store import ConfigStore
from coord._consensus.machine.expiry import Expiry
from coord._consensus.machine.history import ChangeHistory, Difference
from coord._consensus.machine.sessions import SessionRecord
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.state_snapshot import StateCapture
from coord._consensus.raft import batch, leader, sender_check, snapshot_transfer
from coord._consensus.raft.core import Core
from coord._consensus.wire import peer_codec
from coord._consensus.wire.frame_templates import FrameTemplate
from coord._member.applier import Applier
from coord._member.freshness import Freshness
from coord._member.leader_tasks import LeaderTasks
from coord._member.replica import Replica
from coord._member.snapshots import Snapshots
from simulated.simulation.mutation import (
    damaged_frames,
    fickle_leaders,
    impatient_callers,
    late_pieces,
    many_terms,
    moving_watches,
    mutant,
    narrow_windows,
    paused_members,
    pulled_snapshots,
    resets_under_load,
    restarts,
    silent_members,
    snapshots,
    stale_leaders,
    watched_snapshots,
    wiped_disks,
)
from simulated.simulation.scenarios import (
    falls_due_in_an_idle_group,
)
from simulated.simulation.scenarios_members import (
    a_delete_of_nothing,
    a_session_ends_while_its_member_is_away,
    a_session_lost_in_a_snapshot,
    another_groups_member_at_a_members_address,
    frames_are_misdirected,
    waits_for_its_first_commit,
)

EXACTLY_ONCE = [
    mutant(
        "a command that comes twice is done twice",
        "pitfall 51, curvine #676",
        (Machine, "_apply_in_session", "if remembered is not None:", "if False:"),
        profile=fickle_leaders,
    ),
    mutant(
        "snapshots leave out the replies that are remembered",
        "pitfall 51, dissertation 6.3",
        (StateCapture, "__init__", "session.replies.copy()", "{}"),
        (SessionRecord, "compute_digest", "sorted(self.replies.items())", "[]"),
        profile=pulled_snapshots,
    ),
    mutant(
        "every leader is given the writes under new numbers",
        "pitfall 51, etcd #4691",
        (
            Replica,
            "_flush",
            "self.restart_outbox()",
            'self.own.renew("expired")',
        ),
        profile=fickle_leaders,
    ),
    mutant(
        "a session says it took replies it still waits for",
        "pitfall 51",
        (Numbering, "advance", "in self._ended", "<= self._drawn"),
        profile=fickle_leaders,
    ),
    mutant(
        "a new leader is not given what the old one lost",
        "pitfall 54, etcd #8975",
        (
            Replica,
            "_flush",
            "if self._outbox_term != core.term:",
            "if self._outbox_term != core.term and (not self._outbox_term or core.role == LEADER):",
        ),
    ),
    mutant(
        "a lost proposal is not resent",
        "pitfall 54, etcd #5214",
        (Outbox, "remote", "if now >= self.deadline():", "if False:"),
        (Outbox, "deadline", "return self._retry_at", 'return float("inf")'),
        profile=narrow_windows,
    ),
    mutant(
        "every new proposal postpones the retry of a lost one",
        "found here",
        (Outbox, "remote", "if not self._in_flight:", "if True:"),
        profile=resets_under_load,
    ),
    mutant(
        "an append that a connection reset dropped is not sent again",
        "pitfall 20",
        (leader, "_refused", "progress.become_probe(", "bool("),
        (leader, "on_heartbeat_response", "progress.lost_since(message.round, message.verified)", "False"),
        profile=resets_under_load,
    ),
    mutant(
        "a follower counts its age from the arrival of the leader's answer",
        "found here",
        (Freshness, "renewal_answered", "message.index, sent_at,", "message.index, self._replica.now,"),
        profile=paused_members,
    ),
    mutant(
        "a follower is fresh before it has applied what the leader confirmed",
        "found here",
        (Freshness, "renewal_answered", "self.expect(message.index,", "self.expect(0,"),
        profile=narrow_windows,
    ),
    mutant(
        "a leader is fresh without an answer from a quorum",
        "found here",
        (Freshness, "record_quorum", "core.quorum_contact()", "core.now"),
        profile=stale_leaders,
    ),
    mutant(
        "a member whose session was ended does not open another",
        "pitfall 51, atomix #466",
        (OwnSession, "applied", "self.renew(ended[-1] if ended else sessions.ENDED)", "self.is_open = False"),
        scenario=a_session_ends_while_its_member_is_away,
    ),
    mutant(
        "replies in a snapshot are ignored",
        "pitfall 54",
        (
            Applier,
            "on_install",
            "if (reply := self._machine.remembered_reply(self._numbering.session, proposal.sequence)) is not None:",
            "if False:",
        ),
        profile=pulled_snapshots,
    ),
]

OUTCOMES = [
    mutant(
        "a withdrawn write is sent all the same",
        "pitfall 54",
        (Proposal, "may_be_sent", "if self.abandoned:\n        return False", "pass"),
        (Proposal, "may_be_sent", "return False\n        self.sent = True", "pass\n        self.sent = True"),
        profile=impatient_callers,
    ),
    mutant(
        "a timed-out write is reported as not applied",
        "pitfall 54",
        (
            Replica,
            "_expire_proposals",
            "answer = WITHDRAWN if proposal.withdraw() else EXPIRED",
            "answer = WITHDRAWN; proposal.withdraw()",
        ),
        profile=impatient_callers,
    ),
    mutant(
        "what was sent in a lost session is sent again in the next",
        "pitfall 51",
        (OwnSession, "lose_sent", "if proposal.sent:", "if False:"),
        scenario=a_session_lost_in_a_snapshot,
    ),
    mutant(
        "a member that stops calls its unanswered writes failed",
        "pitfall 54, openraft #2096",
        (Replica, "end", "proposal.error_at_end(error)", "error"),
    ),
    mutant(
        "reads are answered before the state is as new as they need",
        "Raft section 8",
        (Reads, "applied", "and self.ready[0][0] <= index", ""),
    ),
    mutant(
        "reads that nobody could confirm are forgotten",
        "pitfall 54, etcd #5214",
        (Reads, "refused", "self.queued.append(read)", "pass"),
    ),
]

SESSIONS = [
    mutant(
        "a new leader counts silence from before its election",
        "dissertation 6.3",
        (
            LeaderTasks,
            "expire_sessions",
            "self._due[session] = core.now + found.ttl / NANOSECONDS",
            "self._due[session] = core.now",
        ),
        profile=silent_members,
    ),
    mutant(
        "a session lasts half its time",
        "dissertation 6.3",
        (
            LeaderTasks,
            "_renewed",
            "received_at + found.ttl / NANOSECONDS",
            "received_at + found.ttl / 2 / NANOSECONDS",
        ),
        profile=silent_members,
    ),
    mutant(
        "ephemeral keys outlive their session",
        "ZooKeeper ZOOKEEPER-1208",
        (Machine, "_end_session", "for key in sorted(session.keys)", "for key in ()"),
        (key_commands, "commit", "if owned_before:", "if owned_before in state.sessions:"),
        profile=restarts,
    ),
    mutant(
        "a new leader busy-loops on deadlines that it may not act on yet",
        "found here",
        (LeaderTasks, "deadline", "not core.is_established_leader or ", ""),
        scenario=waits_for_its_first_commit,
    ),
    mutant(
        "deadlines are checked against a stale clock",
        "found here",
        (Replica, "iterate", "core.set_time(now)", "pass"),
        scenario=falls_due_in_an_idle_group,
    ),
]

THE_MACHINE = [
    mutant(
        "compare-and-set does not compare",
        "textbook",
        (
            key_commands,
            "_plan_single",
            "if expected != commands.ANY and",
            "if False and",
        ),
    ),
    mutant(
        "a transaction does its first write before it compares",
        "Redis MULTI",
        (
            key_commands,
            "plan",
            "return _conflict(session, key, before)",
            "first = operations[0]; row = state.store.row(first[1])\n"
            "            if first[0] == commands.PUT and len(operations) > 1:\n"
            "                write = _plan_put(state, index, session, first[1], row, *first[2:])\n"
            "                _write(state, index, session, [write])\n"
            "            return _conflict(session, key, before)",
        ),
    ),
    mutant(
        "a delete of nothing makes a revision",
        "textbook",
        (key_commands, "commit", "if not writes:\n        return", "pass"),
        scenario=a_delete_of_nothing,
    ),
    mutant(
        "a plain put keeps the old time to live",
        "textbook",
        (key_commands, "_plan_put", "if ttl else 0\n", "if ttl else 0 if before is None else before[5]\n"),
    ),
    mutant(
        "a key that was written again falls due when it first was to",
        "textbook",
        (
            ConfigStore,
            "commit",
            "if before[fields.ROW_EXPIRES_AT] != after[fields.ROW_EXPIRES_AT]:",
            "if not before[5] and after[5]:",
        ),
    ),
    mutant(
        "keys end a little early",
        "textbook",
        (Expiry, "take_due", "due > now:", "due > now + 200_000_000:"),
    ),
    mutant(
        "the time to live is counted by each member's own clock",
        "pitfall 52, etcd #12535",
        (
            key_commands,
            "_plan_put",
            "state.clock.after(ttl) if ttl",
            '__import__("time").monotonic_ns() + ttl if ttl',
        ),
    ),
    mutant(
        "entries are stamped by the leader's own clock",
        "pitfall 52, dissertation 6.3",
        (
            Core,
            "cluster_time",
            "return max(self.clock_base + running, self.log.last_time)",
            "return int(self.now * _NANOSECONDS)",
        ),
        profile=many_terms,
    ),
    mutant(
        "an installed snapshot does not set the clock",
        "pitfall 44",
        (Machine, "install", "ClusterClock(state.time)", "ClusterClock(self.clock.now)"),
        profile=snapshots,
    ),
]

WATCHES = [
    mutant(
        "a watch resumes across what is forgotten",
        "etcd #18089",
        (ChangeHistory, "since", "if revision < self.compacted:", "if False:"),
        profile=moving_watches,
    ),
    mutant(
        "a watch resumes a change too late",
        "off by one",
        (ChangeHistory, "since", "if entry[0] <= revision:", "if entry[0] <= revision + 1:"),
        profile=moving_watches,
    ),
    mutant(
        "a watch that resumes on a lagging member gets duplicates",
        "etcd #15271",
        (Watch, "put", "if change.revision < self.first_revision:", "if False:"),
        profile=moving_watches,
    ),
    mutant(
        "a watch misses the changes in a snapshot",
        "etcd's watch guarantees: reliable",
        (Snapshots, "_install", "self._undelivered.append(ready.difference)", "pass"),
        profile=watched_snapshots,
    ),
    mutant(
        "a watch misses the deletions in a snapshot",
        "etcd's watch guarantees: reliable",
        (Difference, "compare", "if after.get(key) is None]", "if False]"),
        profile=watched_snapshots,
    ),
    mutant(
        "a watch resumes across what a snapshot skipped",
        "etcd #18089",
        (Machine, "install", "self.history.reset(max(self.store.revision, state.store.revision))", "pass"),
        profile=pulled_snapshots,
    ),
    mutant(
        "a conflating watch delivers changes out of order",
        "etcd's watch guarantees: ordered",
        (Watch, "put", "self._latest.pop(change.key, None)", "pass"),
    ),
]

FRAMES_AND_IDENTITIES = [
    mutant(
        "checksums of frames cover their headers only",
        "Amazon S3 in 2008",
        (peer_codec, "_check_crc", "memoryview(frame)[CRC_END:end]", "memoryview(frame)[CRC_END:body]"),
        (FrameTemplate, "write", "zlib.crc32(summed,", "zlib.crc32(summed[: -len(fixed)],"),
        (FrameTemplate, "is_intact", "frame[CRC_END:end]", "frame[CRC_END : self.body]"),
        profile=damaged_frames,
    ),
    mutant(
        "checksums of batches are not checked",
        "Amazon S3 in 2008",
        (batch, "read_batch", "!= crc:", "!= crc and False:"),
        profile=damaged_frames,
    ),
    mutant(
        "frames for another member are accepted",
        "pitfall 48, CockroachDB #37907",
        (peer_codec, "_check_parties", "recipient != receiver.name or ", ""),
        scenario=frames_are_misdirected,
    ),
    mutant(
        "frames of another group are accepted",
        "pitfall 48, openziti/fabric #576",
        (peer_codec, "same_cluster", "one.group_number == other.group_number or", "True or"),
        scenario=another_groups_member_at_a_members_address,
    ),
    mutant(
        "a member that lost its disk is trusted",
        "pitfall 46, CockroachDB #10266",
        (sender_check, "known", "core.membership.has(sender, incarnation)", "sender in core.membership.members"),
        (sender_check, "known", "if expected == incarnation:", "if True:"),
        (Replica, "send", "sender_check.incarnation_of(core, to)", "0"),
        profile=wiped_disks,
    ),
    mutant(
        "members are known by the leader's incarnation",
        "pitfall 46",
        (
            leader,
            "_with_learned_details",
            "replace(record, incarnation=incarnation)",
            "replace(record, incarnation=core.incarnation)",
        ),
    ),
    mutant(
        "a missing snapshot is requested forever",
        "found here",
        (snapshot_transfer, "tick", "pull.without.add(pull.source)", "pass"),
        (snapshot_transfer, "on_chunk", "pull.without.add(sender)", "pass"),
        profile=late_pieces,
    ),
]

SERVICE = [*EXACTLY_ONCE, *OUTCOMES, *SESSIONS, *THE_MACHINE, *WATCHES, *FRAMES_AND_IDENTITIES]
