"""Mutants of follower commit: one for each of its conditions, and for each user of `State.commit_bound`."""

from coord._consensus.raft import follower_commit, leader
from coord._consensus.raft.core import Core
from coord._member.freshness import Freshness
from simulated.simulation.mutation import mutant
from simulated.simulation.scenarios_follower_commit import (
    a_follower_commits_only_what_it_shares_with_the_leader,
    a_leader_with_a_read_lease_commits_first,
    a_learner_and_the_leader_commit_nothing,
    a_read_gets_no_index_that_could_be_truncated,
    a_read_includes_what_only_a_follower_has_committed,
    an_announcement_ends_with_its_term,
    followers_commit_nothing_during_a_membership_change,
    followers_commit_only_after_the_leaders_first_commit,
    reads_wait_for_no_disk_while_a_follower_is_down,
    the_leader_announces_only_what_its_disk_has,
    two_of_four_voters_commit_nothing,
)

_ORIGIN = "follower commit"
_QUORUM = "core.is_quorum_with(name)"

FOLLOWER_COMMIT = [
    mutant(
        "the leader announces entries that its disk lacks",
        _ORIGIN,
        (
            follower_commit,
            "announce",
            "LeaderPersisted(core.term, persisted)",
            "LeaderPersisted(core.term, core.log.last_index)",
        ),
        scenario=the_leader_announces_only_what_its_disk_has,
    ),
    mutant(
        "a follower commits entries that its disk lacks",
        _ORIGIN,
        (follower_commit, "advance", "core.log.persisted", "core.log.last_index"),
        scenario=a_read_gets_no_index_that_could_be_truncated,
    ),
    mutant(
        "a follower commits its stale tail",
        _ORIGIN,
        (follower_commit, "advance", "core.verified", "core.log.last_index"),
        scenario=a_follower_commits_only_what_it_shares_with_the_leader,
    ),
    mutant(
        "an announcement outlives its term",
        _ORIGIN,
        (Core, "set_term", "self.leader_persisted = 0", "pass"),
        scenario=an_announcement_ends_with_its_term,
    ),
    mutant(
        "a late announcement of an older term counts",
        _ORIGIN,
        (follower_commit, "on_leader_persisted", "message.term == core.term and ", ""),
        scenario=an_announcement_ends_with_its_term,
    ),
    mutant(
        "any voter forms a quorum with the leader",
        _ORIGIN,
        (follower_commit, "announce", _QUORUM, "name in core.voters"),
        scenario=two_of_four_voters_commit_nothing,
    ),
    mutant(
        "a learner forms a quorum with the leader",
        _ORIGIN,
        (follower_commit, "announce", _QUORUM, "len(core.voters) <= 3"),
        scenario=a_learner_and_the_leader_commit_nothing,
    ),
    mutant(
        "followers commit before the first commit of the term",
        _ORIGIN,
        (follower_commit, "_is_allowed", "core.is_established_leader", "True"),
        scenario=followers_commit_only_after_the_leaders_first_commit,
    ),
    mutant(
        "followers commit during a membership change",
        _ORIGIN,
        (follower_commit, "_is_allowed", "core.history.latest_index <= core.commit", "True"),
        scenario=followers_commit_nothing_during_a_membership_change,
    ),
    mutant(
        "followers commit while the leader has a read lease",
        _ORIGIN,
        (follower_commit, "_is_allowed", "not core.settings.lease_reads", "True"),
        scenario=a_leader_with_a_read_lease_commits_first,
    ),
    mutant(
        "followers commit while a voter is down",
        _ORIGIN,
        (follower_commit, "announce", " or not _all_voters_keep_up(core, leading)", ""),
        scenario=reads_wait_for_no_disk_while_a_follower_is_down,
    ),
    mutant(
        "reads miss what a follower has committed",
        _ORIGIN,
        (leader, "replicate_all", "core.commit_bound", "core.commit"),
        scenario=a_read_includes_what_only_a_follower_has_committed,
    ),
    mutant(
        "the leader's age misses what a follower has committed",
        _ORIGIN,
        (Freshness, "record_quorum", "core.commit_bound", "core.commit"),
        scenario=a_read_includes_what_only_a_follower_has_committed,
    ),
    mutant(
        "a commit does not release the reads that waited for it",
        _ORIGIN,
        (leader, "advance_commit", "leading.announced > before", "False"),
        scenario=a_read_includes_what_only_a_follower_has_committed,
    ),
    mutant(
        "reads get an index that has not committed",
        _ORIGIN,
        (leader, "confirm_reads", "confirmed, core.commit)", "confirmed, core.commit_bound)"),
        scenario=a_read_gets_no_index_that_could_be_truncated,
    ),
]
