"""Coverage probes: count how often the simulation reaches rarely executed code paths.

Each probe is inserted before a statement of coord at run time (see `rewrite`). Inserting it fails if the statement no
longer exists.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from coord._client.lock_requests import LockRequests
from coord._client.proposals import Numbering, Outbox, Proposal
from coord._client.session import OwnSession
from coord._client.watches import Watch
from coord._consensus.machine import key_commands, lock_commands
from coord._consensus.machine.config_store import ConfigStore
from coord._consensus.machine.lock_table import LockTable
from coord._consensus.machine.overwrites import Overwrites
from coord._consensus.machine.state_machine import Machine
from coord._consensus.raft import (
    election,
    follower,
    initial_state,
    leader,
    leadership_transfer,
    membership_changes,
    sender_check,
    snapshot_transfer,
    state,
)
from coord._consensus.raft.core import Core
from coord._consensus.raft.log import RaftLog
from coord._consensus.raft.progress import Progress
from coord._consensus.raft.read_index import ForwardedReads, PendingReads
from coord._consensus.storage import directory, recovery
from coord._consensus.storage.disk import DiskStorage
from coord._consensus.storage.snapshots import SnapshotStore
from coord._consensus.storage.wal import Reserve, WriteAheadLog
from coord._features.calls import local_view
from coord._member.applier import Applier
from coord._member.inbox import Inbox
from coord._member.joining import Joining
from coord._member.leader_tasks import LeaderTasks
from coord._member.membership_requests import MembershipRequests
from coord._member.peer_monitor import PeerMonitor
from coord._member.replica import Replica
from coord._member.snapshots import Snapshots
from support.rewrite import Edit, rewritten

#: (name, module or class, function, the statement before which the probe is inserted).
_PLACES: list[tuple[str, Any, str, str]] = [
    # Elections.
    (
        "a candidate of an older term is answered",
        election,
        "on_vote_request",
        "core.send(sender, VoteResponse(core.term, False, message.pre))\n        return\n    if _has_leader_contact",
    ),
    (
        "a vote is refused while a leader is heard",
        election,
        "on_vote_request",
        "core.send(sender, VoteResponse(core.term, False, message.pre))\n        return\n    if message",
    ),
    ("a vote request ends a term", election, "on_vote_request", "core.become_follower("),
    ("a vote is given", election, "on_vote_request", "core.set_vote("),
    ("a better-placed voter objects", election, "on_vote_request", "core.election.vetoes "),
    ("an election is lost by refusals", election, "count_vote", "core.become_follower("),
    ("a refusal brings a newer term", election, "on_vote_response", "core.become_follower("),
    ("an election is hurried", election, "_retry_soon", "core.election.fast_rounds -"),
    ("the leader's process is known to be gone", election, "leader_gone", "core.election.fast_rounds ="),
    ("a silent leader is asked after", PeerMonitor, "check_leader", "self.check_paused("),
    ("who was late itself does not ask after its leader", PeerMonitor, "check_leader", "self._silent_since = now"),
    (
        "a leader is given up because it stands still",
        PeerMonitor,
        "take",
        "core.peer_gone(self._replica.now, event.peer, e",
    ),
    ("a lease is waited out before an election", election, "leader_gone", "core.election.due "),
    ("a campaigner may no longer campaign", election, "timed_out", "core.become_follower("),
    ("the leader refuses a vote while a quorum follows", election, "_has_leader_contact", "return core.now"),
    ("a vote is asked for with a leader's blessing", election, "_has_leader_contact", "return False"),
    # Leading.
    ("check-quorum ends a leader", leader, "tick_leader", 'core.become_follower(core.term, None, "heard'),
    ("a leader's disk stalls", leader, "tick_leader", "leading.stall_handled = True"),
    (
        "a leader whose disk stalls finds nobody to hand over to",
        leader,
        "tick_leader",
        'core.become_follower(core.term, None, "its',
    ),
    ("an append is empty: a probe", leader, "_replicate", "progress.sent(last"),
    ("a follower is too far behind for the log", leader, "_replicate", "snapshot_transfer.offer("),
    ("a probe is freed by a heartbeat's answer", leader, "on_heartbeat_response", "progress.paused"),
    ("an append was lost", leader, "on_heartbeat_response", "progress.become_probe("),
    ("an acknowledgement was lost", leader, "_request_missing_ack", "newest = leading"),
    ("what was sent is compacted before it is acknowledged", leader, "_request_missing_ack", "progress.become_probe("),
    ("a probe ends", leader, "on_append_response", "progress.become_replicate("),
    ("a read is asked for of one that does not lead", leader, "on_read_request", "core.send(sender"),
    (
        "a proposal reaches one that does not lead",
        leader,
        "on_propose",
        "core.send(sender, ProposeResponse(core.term, message.stream, 0",
    ),
    ("a leader forgets a stream of proposals", leader, "on_propose", "del streams[next("),
    ("a follower's request confirms its read", leader, "on_read_request", "_answer_read("),
    ("a follower is spared the round of a read", leader, "_spare_followers", "progress.spared_round = "),
    ("a read is answered from the lease", leader, "add_read", "_answer_read("),
    ("a newer term ends a leader", leader, "_leading_in", "core.become_follower("),
    ("a whole window is refused at once", leader, "_refused", "progress.probe_round "),
    ("a follower refuses what it once acknowledged", leader, "_refused", "progress.match ="),
    ("a refusal leads below the log", leader, "_refused", "snapshot_transfer.offer("),
    ("a hint lands in another leader's tail", leader, "_refused", "index = log.batch_at("),
    ("the group's number and incarnations are pinned", leader, "_settle_members", "core.append_membership("),
    # Following.
    ("an append of an older leader", follower, "on_append", "core.send(sender"),
    ("an append begins below what is committed", follower, "on_append", "previous, term = core"),
    ("an append is refused: the logs differ", follower, "on_append", "hint_index, hint_term "),
    ("an append that no honest leader sends now", follower, "on_append", "return\n    _accept"),
    ("a heartbeat of an older leader", follower, "on_heartbeat", "core.send(sender, HeartbeatResponse(core.term, 0"),
    ("entries are sent again and match", follower, "_accept", "continue"),
    ("a conflicting tail is cut", follower, "_accept", "core.truncate_from("),
    ("the log catches up with a pull", follower, "follow_commit", "core.pull = None"),
    ("a refused read tells its caller to ask again", follower, "on_read_response", "core.command("),
    ("what was cut had not reached the disk", Core, "truncate_from", "self.writes.appended.pop("),
    ("what was cut had reached the disk", Core, "truncate_from", "self.writes.truncate"),
    ("a membership is taken back", Core, "truncate_from", "self.command("),
    ("a snapshot takes the place of the log", Core, "reset_log", "self.verified"),
    ("reads are lost with the leadership", Core, "_drop_reads", "failed.append("),
    ("one that lost its disk is refused", sender_check, "rejection_reason", "expected = record.incarnation or"),
    ("word waits for the disk", Core, "_persist", "writes.in_flight["),
    ("a candidate's own vote counts once it is durable", Core, "persisted", "election.count_vote("),
    ("a new leader takes over reads it had forwarded", leader, "lead", "leading.reads.add("),
    ("a log begins before its snapshot", initial_state, "log_of", "return RaftLog(base, 0"),
    # Leadership transfer.
    ("a handing over is given up", leadership_transfer, "tick", "abort(core, leading, f"),
    ("a handing over is refused", leadership_transfer, "on_transfer_refused", "abort(core, leading, f"),
    (
        "a target's log is not the leader's",
        election,
        "on_timeout_now",
        "core.send(\n            sender,",
    ),
    (
        "a target may not campaign",
        election,
        "on_timeout_now",
        'core.send(sender, TransferRefused(core.term, "it is not',
    ),
    ("leadership is handed over", election, "on_timeout_now", "campaign(core, f"),
    ("a lease waits for a failed handing over", leadership_transfer, "abort", "leading.lease_not_before"),
    # Members.
    (
        "a change is asked for before the leader's first commit",
        membership_changes,
        "begin",
        'return Verdict(0, "a Raft leader change',
    ),
    (
        "a change is asked for while another is under way",
        membership_changes,
        "begin",
        'return Verdict(0, f"another change',
    ),
    ("a change was decided on another membership", membership_changes, "begin", 'return Verdict(0, f"the membership'),
    ("a change makes no sense", membership_changes, "begin", "return Verdict(0, reason)"),
    ("a change waits for voters to answer", membership_changes, "begin", "may_wait ="),
    ("a leader is to be replaced, and hands over first", membership_changes, "begin", "problem = leadership_transfer"),
    ("a disk is replaced", membership_changes, "begin", "leading.progress.pop("),
    ("both halves have agreed", membership_changes, "advance", "core.append_membership(settled"),
    ("a removed leader resigns", membership_changes, "advance", "_resign(core)"),
    (
        "a removed leader finds nobody to hand over to",
        membership_changes,
        "_resign",
        'core.become_follower(core.term, None, "removed',
    ),
    ("a learner becomes a voter", membership_changes, "advance", "core.append_membership(joint)"),
    ("a name is another's now", state, "on_membership_changed", "core.seen.pop("),
    ("who is awaited has something already", sender_check, "is_awaited", "leading.awaited[sender] = "),
    ("a removed member has been told", membership_changes, "drop_departed", "del leading.progress["),
    ("a voter whose disk is replaced leaves a ghost", membership_changes, "changed_by", "fresh = MemberRecord("),
    ("whoever is replaced is removed", membership_changes, "changed_by", "leaving = membership.without("),
    ("a stranger is told that it is one", sender_check, "known", "core.send(sender, Unknown("),
    (
        "somebody is listened to whom the log does not have yet",
        sender_check,
        "known",
        "core.provisional_senders[sender]",
    ),
    ("a vote for a stranger", election, "candidate", "return sender if"),
    ("a member reads that it was removed", state, "on_membership_committed", "core.removed = ("),
    ("a founder, or somebody new, is taken into a group", sender_check, "join", "core.become_follower("),
    ("not enough want a first leader yet", election, "_result", "may_wait ="),
    ("who is to go may still be needed", election, "_is_voter", "memberships.append("),
    ("a change is made though its answer was lost", MembershipRequests, "_is_in_log", "return True"),
    ("a change may have been made and undone", MembershipRequests, "_take", "self._finish(request, OutcomeUnknown("),
    ("a change only has to commit", MembershipRequests, "_take", "return  # the change is already"),
    (
        "a snapshot has skipped what became of a change",
        MembershipRequests,
        "_advance",
        "self._finish(request, OutcomeUnknown(",
    ),
    ("a removed member's own change is done", MembershipRequests, "end", "own ="),
    (
        "another leader than that which was asked",
        MembershipRequests,
        "answer",
        'verdict = Verdict(0, "the request was addressed',
    ),
    ("a member that hears no leader introduces itself", Joining, "when_due", "self._introduce_at ="),
    ("a member is found elsewhere than before", Joining, "address_of", "return record.address"),
    ("somebody new speaks up for a name that another has", Joining, "introduced", "self._replace_restarted("),
    ("a sender is answered where it said", Joining, "step", "self.connect()"),
    ("a restart finds a membership in its log", initial_state, "history_of", "history.append("),
    # Snapshots between members.
    ("a snapshot is offered before there is one", snapshot_transfer, "offer", "progress.become_probe("),
    ("an old offer reaches one that has caught up", snapshot_transfer, "on_offer", "core.send_when_durable("),
    ("a pull is of a snapshot no longer kept", snapshot_transfer, "on_pull", "offer(core, leading, sender"),
    ("a rotten snapshot is to be renewed", snapshot_transfer, "on_pull", "progress.snapshot_index = 0"),
    ("a chunk that nobody waits for", snapshot_transfer, "on_chunk", "return\n    if not"),
    ("a snapshot is stored, and the log has caught up", snapshot_transfer, "install", "return\n    core"),
    ("a snapshot is installed", snapshot_transfer, "install", "core.snapshot"),
    ("a piece is asked for again", snapshot_transfer, "tick", "_request_chunk(core)"),
    ("a snapshot is offered again", snapshot_transfer, "tick", "offer(core, leading, name"),
    ("a pulled snapshot is not what was offered", Snapshots, "_finish_pull", "sink.abandon()\n            return"),
    ("a snapshot could not be written", Snapshots, "_take_failed", "self._taking"),
    ("a pulled snapshot could not be kept", Snapshots, "_pull_failed", "self._counters"),
    ("a kept snapshot is gone", Snapshots, "read", 'return b""'),
    # Callers.
    ("a member's session ended", OwnSession, "renew", "self.is_open = False"),
    ("a snapshot skipped the answer to a proposal", Applier, "on_install", "self.settle("),
    ("a session ended within a snapshot", OwnSession, "lose_sent", "self.lose("),
    ("a leader lost the thread of a stream", Replica, "_on_taken", "self.restart_outbox("),
    ("a proposal is sent again", Outbox, "remote", "self._in_flight = 0"),
    ("what its caller gave up is not sent", Proposal, "may_be_sent", "return False\n    if"),
    ("a caller waits for room in the window", Numbering, "_wait_until", "return False"),
    ("proposals are encoded anew in another session", Numbering, "renew", "self.encode_again("),
    ("reads ride together", PendingReads, "assign_round", "self.gathering "),
    ("reads are dropped without a leader", ForwardedReads, "drop", "self._requested.clear("),
    ("a frame is not believed", Inbox, "_receive", "return\n    if type"),
    ("a duplicate command is answered from memory", Machine, "_apply_in_session", "return id, sequence, remembered"),
    (
        "a duplicate command comes after its answer was taken",
        Machine,
        "_apply_in_session",
        "return id, sequence, replies.STALE_REPLY",
    ),
    ("a command of a session that is over", Machine, "_apply_in_session", "return id, sequence, replies.ENDED_REPLY"),
    ("an older session gives way", Machine, "_open_session", "self._end_session("),
    ("a silent member's session is ended", Machine, "_expire_session", "self._end_session("),
    ("an ephemeral key is another's", key_commands, "refusal", "return replies.OWNED_BY_OTHER"),
    ("keys fall due", Machine, "_tick", "writes: list"),
    ("a renewal waits for the next heartbeat", LeaderTasks, "_confirm_renewal", "self.deferred_renewals.append("),
    ("a start replays puts without their history", Overwrites, "commit", "self._store.commit("),
    ("a leader ends a session", LeaderTasks, "_expire", "self._expiring.add("),
    ("a session was renewed while its end was considered", LeaderTasks, "_expire", "return\n    if session in"),
    ("a renewal comes while its session's end is on its way", LeaderTasks, "_renewed", "return\n    found"),
    ("a renewal is of a session that is over", OwnSession, "answered", 'lease.ended = "expired"'),
    ("a session is given up", OwnSession, "give_up_if_lapsed", "lease.ended = LAPSED"),
    ("a leader stood still", LeaderTasks, "expire_sessions", "self._due = {session: due + late"),
    ("a session that was given up comes back", OwnSession, "answered", "self.lease = Lease(session"),
    ("a turn comes so late that its session is in doubt", Replica, "_check_own_lease", "own.lease.late = True"),
    # Locks.
    ("a lock is granted from the queue", LockTable, "pump", "granted += 1"),
    ("somebody is made the successor", LockTable, "move_to_head", "lock.queue.insert(0"),
    ("a lost lock is closed for a while", LockTable, "_close", "until = min("),
    ("a lock opens again", LockTable, "tick", "lock.delays = {"),
    ("a snapshot changes what is held", LockTable, "_differences", "yield kind"),
    ("a lost lock is reclaimed", lock_commands, "_acquire", "table.lift_delay("),
    ("a lock is asked for with another number of permits", lock_commands, "_acquire", "return replies.PERMITS_DIFFER"),
    ("a lock is not to be waited for", lock_commands, "_acquire", 'return replies.DENIED, "" if'),
    ("a request is cancelled before it came", lock_commands, "_cancel", "session.remember("),
    ("an exclusive hold becomes a shared one", lock_commands, "_downgrade", "shared = hold._replace("),
    ("a write is too late: its lock is gone", key_commands, "plan", "return replies.HOLD_GONE"),
    ("a request is withdrawn before it was sent", LockRequests, "abandon", "self._finish(request)\n    else"),
    ("a request is given up after it was sent", LockRequests, "abandon", "self._cancel(request)"),
    ("a cancelling in doubt is repeated", LockRequests, "_cancelled", "self._cancel(request)"),
    ("a release meets a token of its own that it does not know", LockRequests, "released", "self._cancel(request)"),
    (
        "what came of a request went with its session",
        LockRequests,
        "answered",
        "self._forget(request)\n        self._resubmit(request)\n    elif isinstance",
    ),
    ("a hold is lost with its session", LockRequests, "session_over", "self._lose("),
    (
        "a request is asked again in the next session",
        LockRequests,
        "session_over",
        "self._context.defer(self._resubmit",
    ),
    ("a session ends while its hold is being released", LockRequests, "session_over", "done = self._finish("),
    ("a hold is lost before the log says so", LockRequests, "lease_state", "self._lose("),
    ("a grant waits for its lease to stand", LockRequests, "lease_state", "self._notify_granted_later("),
    ("a revocation waits for a promise", LockRequests, "_acknowledge_revocation", "self._promised[request] = None"),
    ("a grant is revoked before its caller has seen it", LockRequests, "_on_revoked", "self._drop("),
    ("a revoked hold expires", LockTable, "expire", "self.remove_hold("),
    ("a command for a lock waits for room", LockRequests, "_submit", "self._backlog.append("),
    ("a difference is told below what a watch has seen", ConfigStore, "differences", "found.setdefault(last"),
    ("a watch resumes from what is still kept", local_view, "begin_watch", "watch.put([change"),
    ("a watch is told again of a key it has not read", Watch, "put", "self._latest.pop("),
    # Disks.
    ("a torn tail is met", recovery, "_classify_damage", "reading.torn_tail "),
    ("damage below what was durable is met", recovery, "_classify_damage", "reading.damage"),
    ("a segment rewritten by an earlier start is met", recovery, "read_log", "reading.superseded"),
    ("the log is cut below a segment that is gone", recovery.Replay, "_truncate", "self.base = ("),
    ("an unreadable snapshot is set aside", SnapshotStore, "set_aside", "self._files.rename("),
    ("a snapshot reaches beyond the log", DiskStorage, "_check_against_snapshot", "return (index"),
    ("unfinished files are removed", DiskStorage, "_remove_unfinished", "self._files.unlink("),
    ("a torn tail is kept for whoever wants to look", DiskStorage, "_save_torn_tail", "handle = self"),
    ("the disk fails", DiskStorage, "_fail", "self.failure ="),
    ("the log goes on in a new segment", WriteAheadLog, "_roll", "self._files.close("),
    ("a lonely mark is synced before a new segment", WriteAheadLog, "_roll", "self._files.sync("),
    ("a segment is dropped", WriteAheadLog, "compact", "oldest = self._segments.pop(0)"),
    ("a segment prepared in advance is too small", WriteAheadLog, "_discard_next", "self._files.close("),
    ("a full disk makes the log wait", DiskStorage, "_write_group", "group, waiting = group[:at]"),
    ("a full disk costs the reserve", Reserve, "release", "self.held = False"),
    ("a directory is formatted", directory, "open_directory", "assert 0 < found"),
    ("a compaction begins inside a batch", RaftLog, "compact", "count -= 1"),
    ("an answer comes after its append was written off", Progress, "lost_since", "return True"),
]

PROBES = [place[0] for place in _PLACES]


def _edit(place: tuple[str, Any, str, str]) -> Edit:
    name, owner, function, statement = place
    return Edit(owner, function, statement, f"_mark({name!r}); {statement}")


@contextmanager
def watched() -> Iterator[dict[str, int]]:
    """Insert the probes, and yield a dict that counts the hits of each probe, starting at 0."""
    passed = dict.fromkeys(PROBES, 0)

    def mark(name: str) -> None:
        passed[name] += 1

    with rewritten(map(_edit, _PLACES), {"_mark": mark}):
        yield passed
