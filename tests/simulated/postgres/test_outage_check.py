"""A process that has regained contact learns from the log whether the other processes had lost the database too."""

import pytest

from simulated.postgres.virtual_group import Group

#: The seconds for which the standby and a third process lose the database, and whether that counts as an outage.
CASES = {"partition": (0, 0, False), "outage": (9.7, 9.7, True), "the standby is still away": (60, 3, True)}


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("case", CASES)
def test_a_partition_from_a_working_database_is_not_an_outage(seed, case):
    *absences, is_outage = CASES[case]
    with Group(seed) as group:
        former = group.start()
        others = [group.start(), group.start()]
        hold = group.hold(former)
        group.hold(others[0], "other")
        group.run(5)
        lease = former.engine.lease
        former.link.blocked_until = former.timeline.now + lease.remaining(former.clock()) + 0.2
        for worker, seconds in zip(others, absences, strict=True):
            worker.link.blocked_until = worker.timeline.now + seconds
        group.until(lambda: not former.is_valid(hold), 10, "the lease to run out")
        lapsed_at = lease.valid_until
        group.until(lambda: former.engine.lease.is_valid(former.clock()), 10, "the return of contact")
        answers = []
        former.engine.check_outage(lapsed_at, answers.append)
        assert answers == [is_outage]
