"""Mutants of reads that a follower's request confirms: at least one for each rule in `docs/internals/design.md`."""

from coord._consensus.raft import follower, leader
from coord._consensus.raft.core import Core
from coord._consensus.raft.read_index import ForwardedReads
from simulated.simulation import scenarios_follower_reads as scenarios
from simulated.simulation.mutation import mutant
from simulated.simulation.scenarios_follower_commit import a_read_includes_what_only_a_follower_has_committed

_ORIGIN = "follower reads"
_QUORUM = "core.is_quorum_with(sender)"
_ANSWER = "_answer_read(core, leading, core.commit, [(sender, message.number)])"
_COMMIT = "follow_commit(core, message.index, core.verified)"

FOLLOWER_READS = [
    mutant(
        "every request of a follower starts a round",
        _ORIGIN,
        (leader, "_needs_no_round", _QUORUM, "False"),
        scenario=scenarios.a_followers_read_starts_no_round,
    ),
    mutant(
        "a request of a newer term confirms a read",
        _ORIGIN,
        (leader, "on_read_request", "message.term != core.term", "message.term < core.term"),
        scenario=scenarios.a_request_of_another_term_confirms_nothing,
    ),
    mutant(
        "a request of an older term confirms a read",
        _ORIGIN,
        (leader, "on_read_request", "message.term != core.term", "message.term > core.term"),
        scenario=scenarios.a_request_of_another_term_confirms_nothing,
    ),
    mutant(
        "the request of any voter confirms a read",
        _ORIGIN,
        (leader, "_needs_no_round", _QUORUM, "sender in core.voters"),
        scenario=scenarios.two_of_five_voters_confirm_no_read,
    ),
    mutant(
        "the request of a learner confirms a read",
        _ORIGIN,
        (leader, "_needs_no_round", _QUORUM, "len(core.voters) <= 3"),
        scenario=scenarios.a_learner_and_the_leader_confirm_no_read,
    ),
    mutant(
        "the request of a removed member confirms a read",
        _ORIGIN,
        (leader, "_needs_no_round", _QUORUM, "(sender not in core.membership.members or " + _QUORUM + ")"),
        scenario=scenarios.only_the_disk_of_a_voter_confirms_a_read,
    ),
    mutant(
        "a request confirms a read before the first commit of the term",
        _ORIGIN,
        (leader, "_needs_no_round", "core.is_established_leader", "True"),
        scenario=scenarios.a_request_confirms_nothing_before_the_leaders_first_commit,
    ),
    mutant(
        "the reply to a request misses what a follower has committed",
        _ORIGIN,
        (leader, "_needs_no_round", "core.commit_bound == core.commit", "True"),
        scenario=a_read_includes_what_only_a_follower_has_committed,
    ),
    mutant(
        "a request confirms a read during a membership change",
        _ORIGIN,
        (leader, "_needs_no_round", "core.history.latest_index <= core.commit", "True"),
        scenario=scenarios.a_request_confirms_nothing_during_a_membership_change,
    ),
    mutant(
        "a response also covers later requests",
        _ORIGIN,
        (ForwardedReads, "answered", "self._requested[0][0] <= number <= self.number", "number <= self.number"),
        scenario=scenarios.a_response_covers_only_earlier_reads,
    ),
    mutant(
        "a read joins a request that was already sent",
        _ORIGIN,
        (ForwardedReads, "next_request", "self.number += 1", "self.number += not self._requested"),
        scenario=scenarios.a_response_covers_only_earlier_reads,
    ),
    mutant(
        "a damaged member requests a read index",
        _ORIGIN,
        (Core, "_may_send", " | ReadRequest", ""),
        scenario=scenarios.a_damaged_member_requests_no_read,
    ),
    mutant(
        "a request counts as a response to the newest round",
        _ORIGIN,
        (
            leader,
            "on_read_request",
            _ANSWER,
            _ANSWER + "; record_round(core, leading, leading.progress[sender], leading.rounds.newest)",
        ),
        scenario=scenarios.a_late_request_confirms_no_later_read,
    ),
    mutant(
        "a request extends the leader's lease",
        _ORIGIN,
        (leader, "on_read_request", _ANSWER, _ANSWER + "; leading.progress[sender].contact = core.now"),
        scenario=scenarios.a_late_request_confirms_no_later_read,
    ),
    mutant(
        "a read waits for its follower's sync",
        _ORIGIN,
        (follower, "on_read_response", _COMMIT, "pass"),
        scenario=scenarios.a_read_waits_for_no_sync_of_its_follower,
    ),
    mutant(
        "a read on the leader waits only for the fastest follower",
        _ORIGIN,
        (leader, "_may_skip_round", "leading.append_due = min(leading.append_due, due)", "pass"),
        scenario=scenarios.a_read_on_the_leader_outlasts_its_fastest_follower,
    ),
    mutant(
        "a read response commits a stale tail",
        _ORIGIN,
        (follower, "on_read_response", "core.verified", "core.log.last_index"),
        scenario=scenarios.a_response_commits_no_stale_tail,
    ),
]
