"""A process that has regained contact learns from the log whether the other processes had lost the database too."""

import pytest

from simulated.postgres.virtual_group import Group


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("is_outage", [False, True])
def test_only_a_silence_of_all_processes_is_an_outage(seed, is_outage):
    with Group(seed) as group:
        former = group.start()
        standby = group.start()
        hold = group.hold(former)
        group.hold(standby, "other")
        group.run(5)
        lease = former.engine.lease
        returns_at = former.timeline.now + lease.remaining(former.clock()) + 0.2
        for worker in (former, standby) if is_outage else (former,):
            worker.link.blocked_until = returns_at
        group.until(lambda: not former.is_valid(hold), 10, "the lease to run out")
        lapsed_at = lease.valid_until
        group.until(lambda: former.engine.lease.is_valid(former.clock()), 10, "the return of contact")
        answers = []
        former.engine.check_outage(lapsed_at, answers.append)
        assert answers == [is_outage]
