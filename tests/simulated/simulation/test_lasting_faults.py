"""A group that cannot commit shows a problem on every running host, and a healed group shows none."""

import pytest

from coord._consensus.wire.peer_messages import HEALTHY
from coord._member.assessments import Assessments
from simulated.simulation.lasting_faults import LastingFaults
from simulated.simulation.simulator import Stuck
from support.slow import seed_parameters

#: In this simulation, the followers' disks stall while they keep answering the leader.
LEADER_WITHOUT_QUORUM = 0


@pytest.mark.parametrize("seed", seed_parameters(1, 400))
def test_the_problems_match_the_truth(seed):
    LastingFaults(seed).run()


def test_the_checker_notices_a_member_that_counts_as_healthy_because_it_answers(monkeypatch):
    original = Assessments._condition_of

    def by_contact(self, name):
        found = original(self, name)
        return found._replace(condition=HEALTHY) if found.condition in ("disk", "behind") else found

    monkeypatch.setattr(Assessments, "_condition_of", by_contact)
    with pytest.raises(AssertionError, match="cannot commit, but the problems are"):
        LastingFaults(LEADER_WITHOUT_QUORUM).run()


def test_the_checker_notices_a_problem_that_never_clears(monkeypatch):
    monkeypatch.setattr(Assessments, "_is_behind", lambda self, name, progress: True)
    with pytest.raises(Stuck, match="the healed group reports"):
        LastingFaults(LEADER_WITHOUT_QUORUM).run()
