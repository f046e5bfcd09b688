"""The `ttl` of `locks(*names)` limits the block, and not the wait before it."""

from collections.abc import Iterator

import pytest

import coord
from coord._client.lock_requests import LockRequests
from coord.testing import Group

pytestmark = pytest.mark.quick

TTL = 4


@pytest.fixture
def group() -> Iterator[Group]:
    # Sessions outlast every fault, so only the TTL ends a hold.
    with Group(virtual=True, options=coord.Options(session_ttl=60.0)) as group:
        group.run(5)
        yield group


def tokens(node, name):
    return [holder.token for holder in node.lock(name).describe().holders]


@pytest.mark.parametrize("wait", [0.2 * TTL, 0.9 * TTL, 5 * TTL])
def test_the_block_gets_the_whole_ttl_and_no_more(group, wait):
    node, other = group.followers()
    group.after(wait, other.lock("c").acquire().release)
    first = []
    group.after(0.5, lambda: first.extend(tokens(other, "a")))
    with pytest.raises(coord.LockLost, match="ttl"), node.locks("a", "b", "c", ttl=TTL) as holds:  # noqa: PT012
        assert [holds["a"].token] == first, "the statement has not started again"
        group.run(0.9 * TTL)
        assert all(hold.held() for hold in holds.values())
        group.run(0.1 * TTL)
        assert not any(hold.held() for hold in holds.values())
    assert all(other.lock(name).acquire(timeout=3 * TTL) for name in "abc")


def test_a_short_wait_for_a_lock_in_the_middle_restarts_the_ttls(group):
    node, other = group.followers()
    group.after(0.2 * TTL, other.lock("b").acquire().release)
    with node.locks("a", "b", "c", ttl=TTL) as holds:
        assert holds["a"].remaining() > 0.9 * TTL


def test_a_caller_that_hangs_before_the_block_loses_its_locks(group):
    node, other = group.followers()
    busy, taken = other.lock("b").acquire(), []

    def hang():
        # This runs on top of the caller's wait, as a signal handler would. The background loop keeps running.
        with other.lock("a", timeout=3 * TTL):
            taken.append(True)
        busy.release()

    group.after(2 * TTL, hang)
    with node.locks("a", "b", ttl=TTL) as holds:
        assert taken and all(hold.held() for hold in holds.values())


def test_a_nested_block_does_not_renew_the_outer_ttl(group):
    node, other = group.followers()
    group.after(0.6 * TTL, other.lock("c").acquire().release)
    with node.lock("a", ttl=TTL, reentrant=True) as outer, node.locks("a", "b", "c", ttl=TTL, reentrant=True) as holds:
        assert outer.remaining() < 0.4 * TTL
        assert holds["b"].remaining() > 0.9 * TTL


def test_free_locks_need_no_renewal(group, monkeypatch):
    renewals = []
    monkeypatch.setattr(LockRequests, "renew", lambda *arguments: renewals.append(arguments))
    with group.followers()[0].locks("a", "b", ttl=TTL):
        assert not renewals


def test_the_renewals_end_with_the_timeout(group):
    node, other = group.followers()
    other.lock("b").acquire()
    start = group.now
    with pytest.raises(coord.LockTimeout, match="'b'"), node.locks("a", "b", ttl=TTL, timeout=3 * TTL):
        pytest.fail("the block ran")
    assert group.now - start == pytest.approx(3 * TTL, abs=0.5)
    assert other.lock("a").acquire(blocking=False)


def test_a_block_does_not_start_if_its_renewal_is_not_acknowledged(group, monkeypatch):
    node, other = group.followers()
    group.after(1, other.lock("b").acquire().release)
    monkeypatch.setattr(LockRequests, "renew", lambda *arguments: None)
    start = group.now
    with pytest.raises(coord.LockTimeout, match="'a'"), node.locks("a", "b", ttl=60, timeout=3):
        pytest.fail("the block ran")
    assert group.now - start == pytest.approx(3, abs=0.5)
    assert all(other.lock(name).acquire(timeout=1) for name in "ab")
