"""A stop warns if it may leave locks held, because other processes then have to wait for them."""

import pytest

from coord.testing import Group

pytestmark = pytest.mark.quick


def hold(group, node):
    return node.lock("lock").acquire()


def lead(group, node):
    election = node.election("leader")
    election.volunteer()
    group.wait_until(lambda: election.is_leader)
    return election


def cache(group, node):
    with node.lock("lock", cached=True):
        pass


def release(group, node):
    with node.lock("lock"):
        pass


@pytest.mark.parametrize("is_isolated", [False, True])
@pytest.mark.parametrize("use", [hold, lead, cache, release])
def test_a_stop_warns_only_if_locks_may_remain(caplog, use, is_isolated):
    with Group(virtual=True) as group:
        group.run(2)
        node = group.followers()[0]
        _kept = use(group, node)
        if is_isolated:
            group.partition([node], [other for other in group.running if other is not node])
        node.stop()
    levels = [record.levelname for record in caplog.records if "confirmed the release" in record.getMessage()]
    assert levels == (["WARNING"] if is_isolated and use is not release else [])
