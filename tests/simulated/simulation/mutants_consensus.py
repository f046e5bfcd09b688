"""Mutants of Raft: terms, votes, the log, commits, reads, leases and leadership transfer."""

from coord._consensus.raft import election, follower, leader, leadership_transfer, quorum, snapshot_transfer
from coord._consensus.raft.core import Core
from coord._consensus.raft.progress import Progress
from coord._consensus.raft.read_index import ForwardedReads, PendingReads
from coord._member.replica import Replica
from simulated.simulation.mutation import (
    cut_off_leaders,
    late_answers,
    leases,
    lost_proposals,
    mutant,
    narrow_windows,
    one_by_one,
    overtaken_snapshots,
    pulled_snapshots_get_lost,
    slow_disks,
    slow_rounds,
    stale_leaders,
)
from simulated.simulation.scenarios import (
    a_damaged_member_promises_nothing,
    a_leader_whose_disk_hangs,
    a_question_gets_lost,
    a_read_response_outlives_its_process,
    a_sync_overtaken_by_a_truncation,
    come_and_gone,
    late_word_to_take_over,
    late_word_when_the_lease_is_back,
    longest_log_in_the_oldest_term,
    refusals_do_not_multiply,
    rests_without_a_leader,
    the_membership_changes_one_step_at_a_time,
)
from simulated.simulation.scenarios_disks import a_snapshot_leaves_what_follows_it
from simulated.simulation.scenarios_members import (
    hands_over_to_nobody,
)

_ONE_VOTE = 'assert self.vote in ("", name), f"second vote in term {self.term}: {self.vote} then {name}"'

TERMS_AND_VOTES = [
    mutant(
        "terms and votes are sent before they are durable",
        "pitfall 2, PySyncObj #84",
        (Core, "send", "if self.in_doubt():", "if False:"),
    ),
    mutant(
        "the vote is forgotten on stepping down",
        "pitfall 3, Redpanda #19",
        (Core, "become_follower", "self.change_role(", 'self.vote = ""; self.change_role('),
    ),
    mutant(
        "a leader stays the leader after a restart",
        "pitfall 6, openraft enable_leader_restore",
        (
            Core,
            "__init__",
            "self.role = FOLLOWER",
            "self.role = LEADER if start.hard_state.vote == name else FOLLOWER",
        ),
        (
            Core,
            "__init__",
            "self.leading: LeaderState | None = None",
            "from coord._consensus.raft.commit_notices import Notices; "
            "self.leading = None if self.role != LEADER else LeaderState"
            "(term_start=0, heartbeat_due=math.inf, progress={}, notices=Notices(0.0), lease_not_before=0.0)",
        ),
        (Core, "schedule_first_election", "if self.term == 0", "if self.leading is None and self.term == 0"),
    ),
    mutant(
        "there is no pre-vote",
        "pitfall 7, dissertation 9.6",
        (
            election,
            "timed_out",
            "else:\n        _request_votes(core, core.term + 1, pre=True, transfer=False)",
            'else:\n        campaign(core, "", transfer=False)',
        ),
    ),
    mutant(
        "a leader is not protected",
        "pitfall 8, CockroachDB #104042",
        (election, "_has_leader_contact", "if message.transfer:", "if True:"),
        profile=leases,
    ),
    mutant(
        "a leader without a quorum does not step down",
        "pitfall 8, etcd at Cloudflare in 2020",
        (leader, "tick_leader", "if core.now - core.quorum_contact() >", "if 0 >"),
        profile=cut_off_leaders,
    ),
    mutant(
        "a candidate of an older term gets no answer",
        "pitfall 9, etcd #8243",
        (
            election,
            "on_vote_request",
            "core.send(sender, VoteResponse(core.term, False, message.pre))\n        return\n    if _has_leader",
            "return\n    if _has_leader",
        ),
        scenario=longest_log_in_the_oldest_term,
    ),
    mutant(
        "a refused pre-vote teaches no newer term",
        "pitfall 9, openraft d6a6d562",
        (election, "on_vote_response", "not (message.pre and message.granted)", "not message.pre"),
        scenario=longest_log_in_the_oldest_term,
    ),
    mutant(
        "late pre-votes count after the election",
        "pitfall 9, openraft 511f33c7",
        (
            election,
            "on_vote_response",
            "campaigning = core.role == (PRE_CANDIDATE if message.pre else CANDIDATE)",
            "campaigning = True",
        ),
        (election, "on_vote_response", "message.term == requested_term if message.granted", "True if message.granted"),
    ),
    mutant(
        "a granted pre-vote names the voter's term",
        "pitfall 10, etcd",
        (election, "on_vote_request", "term = message.term if granted else core.term", "term = core.term"),
    ),
    mutant(
        "the log does not matter for a vote",
        "Raft 5.4.1",
        (election, "_may_vote_for", "return free and _up_to_date(core, message)", "return free"),
    ),
    mutant(
        "only the log's length matters for a vote",
        "Raft 5.4.1",
        (election, "_may_vote_for", "_up_to_date(core, message)", "message.last_index >= core.log.last_index"),
        profile=slow_disks,
    ),
    mutant(
        "two votes in one term",
        "Raft 5.2",
        (
            election,
            "_may_vote_for",
            "# A repeated request from the same candidate is granted again (pitfall 11).\n        free = ",
            "free = True or ",
        ),
        (Core, "set_vote", _ONE_VOTE, "pass"),
    ),
    mutant(
        "a vote is kept for the next term",
        "Raft 5.2",
        (Core, "set_term", 'self.vote = ""', "pass"),
        (Core, "set_vote", _ONE_VOTE, "pass"),
        (Core, "become_candidate", "self.set_vote(self.name)", "self.set_vote(self.vote or self.name)"),
    ),
    mutant(
        "votes of older terms count",
        "Raft 5.2",
        (election, "on_vote_response", "message.term == requested_term if message.granted", "True if message.granted"),
    ),
    mutant(
        "a damaged member acknowledges",
        "pitfall 40, Protocol-Aware Recovery",
        (Core, "_may_send", "not self.damage or", "True or"),
        scenario=a_damaged_member_promises_nothing,
    ),
    mutant(
        "a damaged member votes",
        "pitfall 40, LogCabin and ZooKeeper in Protocol-Aware Recovery",
        (election, "_may_vote_for", "core.damage or ", ""),
        scenario=a_damaged_member_promises_nothing,
    ),
    mutant(
        "fast election retries never end",
        "found here",
        (election, "_retry_soon", "core.election.fast_rounds -= 1", "pass"),
        profile=slow_rounds,
    ),
    mutant(
        "a member without a leader busy-loops",
        "found here",
        (
            Replica,
            "_deadline",
            "deadline, self.joining.deadline()",
            "deadline, self.joining.deadline(), self.outbox.deadline(), self.reads.due()",
        ),
        scenario=rests_without_a_leader,
    ),
    mutant(
        "a leader whose disk hangs does not step down",
        "pitfall 45, hashicorp/raft #503",
        (Core, "disk_stalled", "return bool(in_flight)", "return False"),
        scenario=a_leader_whose_disk_hangs,
    ),
]

THE_LOG = [
    mutant(
        "entries of older terms are committed by counting",
        "pitfall 1, LogCabin #44",
        (leader, "advance_commit", " or core.log.term_at(index) != core.term", ""),
    ),
    mutant(
        "entries are acknowledged before they are durable",
        "pitfall 39, etcd #14143",
        (
            Core,
            "send_when_durable",
            "self.writes.deferred_sends.append(Send(to, message))",
            "self._out.append(Send(to, message))",
        ),
    ),
    mutant(
        "a matching tail is cut off",
        "pitfall 13, CCF #5991",
        (follower, "_accept", "if log.term_at(batch.first) == batch.term:", "if False:"),
    ),
    mutant(
        "a conflicting tail is kept",
        "pitfall 15, openraft",
        (follower, "_accept", "if log.term_at(batch.first) == batch.term:", "if batch.last <= log.last_index:"),
    ),
    mutant(
        # With hints, a matching append never precedes a conflicting one, so the first edit alone would be harmless.
        "an acknowledgement names the end of the log",
        "pitfall 14, CCF #6016",
        (follower, "on_append", "batches[-1].last if batches else previous", "core.log.last_index"),
        (
            leader,
            "_refused",
            "index, _ = log.newest_not_above(message.hint_index, message.hint_term)",
            "index = log.base",
        ),
        profile=one_by_one,
    ),
    mutant(
        "a heartbeat commits what the leader was not seen to share",
        "pitfall 17, etcd #13066",
        (follower, "on_heartbeat", "message.commit, core.verified)", "message.commit, core.log.last_index)"),
    ),
    mutant(
        "one fewer is a majority",
        "pitfall 18, async-raft",
        (quorum, "majority", "count // 2 + 1", "max(1, count // 2)"),
    ),
    mutant(
        "a refusal teaches nothing",
        "pitfall 19, etcd",
        (leader, "_refused", "progress.next = max(progress.match, index) + 1", "pass"),
    ),
    mutant(
        "a lost probe is never sent again",
        "pitfall 20, etcd #14633",
        (leader, "on_heartbeat_response", "progress.paused = False", "pass"),
    ),
    mutant(
        "a lost acknowledgement is never requested again",
        "pitfall 20, hashicorp/raft #612",
        (leader, "on_heartbeat_response", "_request_missing_ack(core, leading, sender, progress, message)", "pass"),
        profile=narrow_windows,
    ),
    mutant(
        "the next index may fall below the match index",
        "etcd/raft #149",
        (Progress, "acked", "self.next = self.match + 1", "pass"),
    ),
    mutant(
        "the leader counts its own unsynced entries",
        "pitfall 36, etcd #14370",
        (Core, "match", "return self.log.persisted if", "return self.log.last_index if"),
    ),
    mutant(
        "an older leader is followed",
        "Raft 5.1",
        (follower, "follow", "if term < core.term:\n        return False", "pass"),
    ),
    mutant(
        "an older leader hears of no newer term",
        "Raft 5.1",
        (leader, "_leading_in", "if term > core.term:", "if False:"),
        profile=slow_disks,
    ),
    mutant(
        "answers to an older term count",
        "pitfall 16, openraft cecb5de8",
        (leader, "_leading_in", "if term < core.term:", "if False:"),
        profile=late_answers,
    ),
    mutant(
        "acknowledgements wait in vain for their term",
        "pitfall 16",
        (Core, "persisted", "or send.message.term == self.term", "or True"),
        (leader, "_leading_in", "if term < core.term:", "if False:"),
        profile=late_answers,
    ),
    mutant(
        "the commit index falls",
        "Raft figure 2",
        (follower, "follow_commit", "if index > core.commit:", "if index:"),
    ),
    mutant(
        "the previous entry of an append is not checked",
        "Raft 5.3",
        (follower, "on_append", "if core.log.term_at(previous) != term:", "if core.log.term_at(previous) is None:"),
        (follower, "_fits", "return batch.first > core.verified", "return True"),
        profile=slow_disks,
    ),
    mutant(
        "entries are applied before they have committed",
        "Raft 5.3",
        (
            Core,
            "_hand_over",
            "if self.handed < self.commit:\n"
            "        self._out.append(Apply(self.log.between(self.handed + 1, self.commit)))\n"
            "        self.handed = self.commit",
            "if self.handed < self.log.last_index:\n"
            "        self._out.append(Apply(self.log.between(self.handed + 1, self.log.last_index)))\n"
            "        self.handed = self.log.last_index",
        ),
    ),
    mutant(
        "a sync begun before a truncation counts for what came after",
        "etcd/raft async storage writes",
        (Core, "persisted", "if epoch == self.log.epoch:", "if True:"),
        scenario=a_sync_overtaken_by_a_truncation,
    ),
    mutant(
        "unwritten entries are truncated on disk",
        "found here",
        (Core, "truncate_from", "if index < first_unwritten:", "if True:"),
        scenario=come_and_gone,
    ),
    mutant(
        "a probe ends with an answer to something older",
        "found here",
        (leader, "on_append_response", "and message.round >= progress.probe_round", ""),
        (leader, "_refused", " and message.round >= progress.probe_round", ""),
        scenario=refusals_do_not_multiply,
    ),
    mutant(
        "an older snapshot is installed",
        "pitfall 53, openraft",
        (
            snapshot_transfer,
            "install",
            "if meta.index <= core.commit or core.leading is not None:",
            "if core.leading is not None:",
        ),
        profile=overtaken_snapshots,
    ),
    mutant(
        "a snapshot is offered only once",
        "pitfall 53, openraft #1829",
        (snapshot_transfer, "tick", "core.now - progress.offered_at > timeout", "False"),
        (
            snapshot_transfer,
            "tick",
            "if pull is not None and core.leader is not None and core.now >= pull.retry_at:",
            "if False:",
        ),
        (snapshot_transfer, "due", "if core.pull is not None and", "if False and"),
        profile=pulled_snapshots_get_lost,
    ),
    mutant(
        "a snapshot drops what the log holds beyond it",
        "Raft section 7",
        (
            snapshot_transfer,
            "install",
            "if core.log.term_at(meta.index) != meta.term or not core.log.ends_batch(meta.index):",
            "if True:",
        ),
        scenario=a_snapshot_leaves_what_follows_it,
    ),
]

READS_AND_LEASES = [
    mutant(
        "lease reads continue while a commit is not applied",
        "coord's own",
        (Replica, "_work", "-math.inf if Apply in kinds else ", ""),
        profile=leases,
    ),
    mutant(
        "reads before the first commit of the term",
        "pitfall 30, etcd #7331",
        (leader, "add_read", "parked=not core.is_established_leader", "parked=False"),
    ),
    mutant(
        "reads before the first commit of the term wait forever",
        "pitfall 30",
        (PendingReads, "unpark", "self.gathering += self._parked", "pass"),
    ),
    mutant(
        "reads use a round that was already sent",
        "pitfall 31, etcd #20418",
        (leader, "replicate_all", "leading.rounds.begin(core.now)", "leading.rounds.newest"),
        profile=stale_leaders,
    ),
    mutant(
        "a follower reuses read numbers after a restart",
        "pitfall 31",
        (Core, "__init__", "ForwardedReads(rng.getrandbits(62))", "ForwardedReads(0)"),
        scenario=a_read_response_outlives_its_process,
    ),
    mutant(
        "a lost read request is not retried",
        "pitfall 54, etcd #8975",
        (ForwardedReads, "next_request", "elif not self._requested or now < self.requested_at + retry_after:", "else:"),
        (ForwardedReads, "retry_at", "if self._requested else", "if False else"),
        scenario=a_question_gets_lost,
    ),
    mutant(
        "reads are confirmed by nobody",
        "etcd 0.4, Jepsen 2014",
        (leader, "confirm_reads", "leading.reads.confirmed(confirmed,", "leading.reads.confirmed(newest,"),
        profile=stale_leaders,
    ),
    mutant(
        "a former leader forgets the reads it was asked",
        "pitfall 54, etcd #5214",
        (Core, "become_follower", "self._drop_reads(leading)", "pass"),
        profile=stale_leaders,
    ),
    mutant(
        "the lease stays valid during a transfer",
        "pitfall 32, etcd #12704",
        (Core, "lease_until", " or leading.transfer_state is not None", ""),
        profile=leases,
    ),
    mutant(
        "the lease resumes immediately after a failed transfer",
        "pitfall 32, TiKV #1595",
        (
            Core,
            "lease_until",
            "if self.now < leading.lease_not_before or self.commit < leading.lease_after_index:",
            "if False:",
        ),
        scenario=late_word_to_take_over,
    ),
    mutant(
        "a late TimeoutNow is obeyed",
        "pitfall 32, raft-rs #234",
        (election, "on_timeout_now", "if core.log.last_index != message.last_index:", "if False:"),
        scenario=late_word_when_the_lease_is_back,
    ),
    mutant(
        "the lease counts from the answer",
        "pitfall 33, SOFAJRaft #25",
        (leader, "record_round", "sent_at = leading.rounds.sent_at(number)", "sent_at = core.now"),
        profile=leases,
    ),
    mutant(
        "the lease allows for no drift and lasts a little longer",
        "pitfall 34",
        (Core, "lease_until", "(1 - 2 * self.settings.clock_drift)", "1.2"),
        profile=leases,
    ),
    mutant(
        "a transfer is never aborted",
        "pitfall 35, hashicorp/raft #581",
        (leadership_transfer, "tick", "core.now >= leading.transfer_state.deadline", "False"),
        (Core, "deadline", "if leading.transfer_state is not None:", "if False:"),
        scenario=hands_over_to_nobody,
    ),
]

MEMBERSHIP = [
    mutant(
        "the membership changes before the last change has committed",
        "pitfall 22, Copycat #23",
        (leader, "membership_to_pin", "if index > core.commit or leading.transfer_state", "if leading.transfer_state"),
        scenario=the_membership_changes_one_step_at_a_time,
    ),
]

PROPOSALS = [
    mutant(
        "proposals may skip some",
        "pitfall 51",
        (leader, "on_propose", "if message.number <= expected <", "if expected <"),
        (
            leader,
            "on_propose",
            "message.entries[expected - message.number :]",
            "message.entries[max(0, expected - message.number) :]",
        ),
    ),
    mutant(
        "a proposal that comes twice is taken twice",
        "pitfall 51, etcd #3587",
        (leader, "on_propose", "message.entries[expected - message.number :]", "message.entries"),
        profile=lost_proposals,
    ),
]

CONSENSUS = [*TERMS_AND_VOTES, *THE_LOG, *READS_AND_LEASES, *MEMBERSHIP, *PROPOSALS]
