"""Misuse of locks: each mistake raises an error that names it, and changes nothing."""

import threading
from functools import partial

import pytest

import coord
from real.conformance.holds import enqueue, in_threads, take
from support.waiting import MAX_WAIT

BAD_OPTIONS = [
    ({"permits": 0}, "permits=0 is invalid.* 1 to 1000"),
    ({"permits": 1001}, "permits=1001"),
    ({"permits": True}, "permits=True"),
    ({"permits": 2.0}, "permits=2.0"),
    ({"permits": "2"}, "permits='2'"),
    ({"shared": True, "permits": 2}, "shared=True and permits=2"),
    ({"priority": 1001}, "priority=1001 is invalid.* -1000 to 1000"),
    ({"priority": 0.5}, "priority=0.5"),
    ({"lock_delay": -1}, "lock_delay=-1 is invalid.* 0 to 60"),
    ({"lock_delay": 60.1}, "lock_delay=60.1"),
    ({"lock_delay": float("nan")}, "lock_delay=nan"),
    ({"lock_delay": True}, "lock_delay=True"),
    ({"lock_delay": "1"}, "lock_delay='1'"),
]
BAD_SEQUENCERS = [
    *("", "v1", "lock", "v2:{c}:x:1:1:1:lock", "v1:{c}:x:1:1:1:", "v1:{c}:x:1:1:lock", "v1:{c}:y:1:1:1:lock"),
    *("v1:{c}:x:0:1:1:lock", "v1:{c}:x:-1:1:1:lock", "v1:{c}:x:1:g:1:lock", "v1:{c}:x:1:1:0:lock"),
    *("v1:12:x:1:1:1:lock", " v1:{c}:x:1:1:1:lock", "v1:{c}:x:\u0661:1:1:lock", "v1:{c}:x:1:1:1.0:lock"),
]


@pytest.fixture
def name(prefix):
    return f"{prefix}lock"


# -- arguments


def test_invalid_names_and_options(here, name):
    for make in (here.lock, here.locked):
        for bad in ("", "election:", "election:scheduler", "election:" + "x" * 256):
            with pytest.raises(coord.ConfigurationError, match="lock name"):
                make(bad)
        for bad in (None, 1, b"lock", ("a", "b")):
            with pytest.raises(TypeError, match=f"a str.*not {type(bad).__name__}"):
                make(bad)
        for options, text in BAD_OPTIONS:
            with pytest.raises(coord.ConfigurationError, match=text) as caught:
                make(name, **options)
            assert isinstance(caught.value, ValueError)
    with pytest.raises(TypeError, match="a str, not builtin_function"):
        here.lock(print)


def test_invalid_timeouts(here, name):
    for timeout in (-2, -0.5, float("nan"), float("-inf"), "1", True, [1]):
        for call in (here.lock(name).acquire, partial(here.lock, name), partial(here.locked, name)):
            with pytest.raises(ValueError, match="timeout="):
                call(timeout=timeout)
    for timeout in (0, 1.0, None):
        with pytest.raises(ValueError, match="blocking=False"):
            here.lock(name).acquire(blocking=False, timeout=timeout)


def test_invalid_ttls(here, name):
    with here.lock(name) as hold:
        for ttl in (0, 0.01, True, "1", float("nan"), float("inf")):
            for call in (
                partial(here.lock, name),
                partial(here.locked, name),
                partial(here.election, name),
                hold.renew,
            ):
                with pytest.raises(coord.ConfigurationError, match="ttl="):
                    call(ttl=ttl)


def test_invalid_sequencers(here):
    cluster = here.status().cluster_id
    for text in BAD_SEQUENCERS:
        with pytest.raises(ValueError, match="not a sequencer"):
            here.check_sequencer(text.replace("{c}", cluster))
    assert not here.check_sequencer(f"v1:{cluster}:x:1:1:1:lock")


def test_a_sequencer_that_no_hold_can_have_is_not_valid(here):
    """A service passes untrusted strings from its callers to `check_sequencer`."""
    cluster = here.status().cluster_id
    large = "9" * 19
    for rest in (f"{large}:{'f' * 16}:{large}:lock", f"1:1:1:{'x' * 256}", f"1:1:1:{'x' * 100_000}", "1:1:1:\ud800"):
        for linearizable in (True, False):
            assert not here.check_sequencer(f"v1:{cluster}:x:{rest}", linearizable=linearizable)


def test_handles_must_agree_on_the_permits(here, name):
    hold = take(here, name, permits=3)
    for lock in (here.lock(name, permits=5), here.lock(name), here.lock(name, shared=True)):
        with pytest.raises(coord.ConfigurationError, match=rf"permits={lock.permits}, .* permits=3"):
            lock.acquire(timeout=MAX_WAIT)
        assert lock.describe().why == f"it is in use with permits=3, and this handle has permits={lock.permits}"
    assert hold.held()
    hold.release()
    take(here, name, permits=5).release()


# -- acquiring twice


def test_a_handle_cannot_acquire_twice(here, name):
    lock = here.lock(name)
    hold = lock.acquire()
    for call in (lock.acquire, lock.__enter__, partial(lock.acquire, False), partial(lock.acquire, timeout=MAX_WAIT)):
        with pytest.raises(coord.AlreadyHeld, match="already holds the lock"):
            call()
    assert hold.held()
    lock.release()


def test_two_threads_cannot_acquire_through_one_handle(here, name):
    blocker, lock = take(here, name), here.lock(name)
    waiter = enqueue(lock)
    with pytest.raises(coord.AlreadyHeld, match="being acquired by another thread"):
        lock.acquire(timeout=MAX_WAIT)
    with pytest.raises(coord.NotHeld, match="does not hold"):
        lock.release()
    blocker.release()
    assert waiter.result(MAX_WAIT).held()
    lock.release()


def test_the_block_of_a_handle_is_not_reentrant(here, name):
    for lock in (here.lock(name), here.lock(name, timeout=MAX_WAIT)):
        with lock as hold:
            with pytest.raises(coord.AlreadyHeld, match="not re-entrant"), lock:
                pytest.fail("entered twice")
            assert hold.held()


def test_waiting_for_oneself_raises_instead_of_deadlocking(here, name):
    for outer, inner in (({}, {}), ({}, {"shared": True}), ({"shared": True}, {})):
        with here.lock(name, **outer) as hold:
            with pytest.raises(coord.AlreadyHeld, match="would wait for itself"):
                here.lock(name, **inner).acquire()
            with pytest.raises(coord.AlreadyHeld, match="would wait for itself"), here.lock(name, **inner):
                pytest.fail("entered twice")
            assert here.lock(name, **inner).acquire(timeout=0.01) is None, "a wait with a timeout is no deadlock"
            assert here.lock(name, **inner).acquire(blocking=False) is None
            assert hold.held()
        with here.lock(f"{name}-2"), here.lock(name, **inner):
            pass


def test_nested_blocks_that_cannot_deadlock_are_allowed(here, name):
    with here.lock(name, shared=True), here.lock(name, shared=True):
        assert len(here.lock(name).describe().holders) == 2
    with here.lock(name, permits=2), here.lock(name, permits=2):
        assert here.lock(name, permits=2).locked()
    with here.lock(name) as hold:
        hold.downgrade()
        with here.lock(name, shared=True) as reader:
            assert reader.token == hold.token
    with here.lock(name) as hold:
        hold.release()
        with here.lock(name) as again:
            assert again.held()


# -- using a lock that is not held


def test_a_released_hold_cannot_be_used(here, name):
    lock = here.lock(name)
    hold = lock.acquire()
    hold.release()
    with take(here, name) as successor:
        for release in (hold.release, lock.release, hold.downgrade):
            with pytest.raises(coord.NotHeld, match="already released"):
                release()
        for use in (lambda: hold.token, lambda: hold.sequencer, hold.check, hold.__enter__):
            with pytest.raises(coord.LockLost, match="already released"):
                use()
        assert (hold.held(), hold.remaining()) == (False, 0.0)
        assert successor.held() and here.lock(name).locked()


def test_one_of_two_concurrent_releases_succeeds(here, name, size):
    start = threading.Barrier(2, timeout=MAX_WAIT)

    def release(hold):
        start.wait()
        try:
            hold.release()
        except coord.NotHeld:
            return "not held"
        return "released"

    for _ in range(size(20)):
        assert sorted(in_threads(*[partial(release, take(here, name))] * 2)) == ["not held", "released"]


def test_another_handle_cannot_release(here, name):
    second = here.lock(name)
    with take(here, name) as hold:
        with pytest.raises(coord.NotHeld, match="this handle does not hold it"):
            second.release()
        assert second.acquire(blocking=False) is None
        with pytest.raises(RuntimeError, match="this handle does not hold it"):
            second.release()
        assert hold.held()


def test_only_an_exclusive_hold_can_be_downgraded(here, name):
    with here.lock(name) as hold:
        hold.downgrade()
        with pytest.raises(coord.AlreadyHeld, match="already held in shared mode"):
            hold.downgrade()
        assert hold.held()
    with here.lock(name, permits=2) as hold, pytest.raises(coord.ConfigurationError, match="permits=2"):
        hold.downgrade()
