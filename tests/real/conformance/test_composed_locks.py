"""`lock`, `locks` and `locked` take the same names and options, and work inside each other."""

from contextlib import ExitStack

import pytest

import coord
from coord._features.calls.caller import caller_of
from coord._features.locks import several_ttls
from real.conformance.holds import in_thread, once_answered, sync, take
from support.waiting import MAX_WAIT, until


@pytest.fixture
def names(prefix):
    return [f"{prefix}{letter}" for letter in "ab"]


def is_busy(coordinator, name):
    return coordinator.lock(name).acquire(blocking=False) is None


def test_reentrant_locks_enclose_a_reentrant_function(here, other, names):
    token_of = here.locked(lambda name: name, reentrant=True, timeout=MAX_WAIT)(lambda name, hold: hold.token)
    with here.locks(*names, reentrant=True) as holds:
        assert [token_of(name) for name in names] == [holds[name].token for name in names]
        assert all(is_busy(other, name) for name in names)
    assert all(other.lock(name).acquire(timeout=MAX_WAIT) for name in names)


def test_reentrant_locks_leave_the_outer_hold_alone(here, other, names):
    a, b = names
    with here.lock(a, reentrant=True) as outer:
        with here.locks(a, b, reentrant=True) as holds:
            assert holds[a].token == outer.token
        assert other.lock(b).acquire(timeout=MAX_WAIT)
        with pytest.raises(coord.LockTimeout), here.locks(a, b, reentrant=True, timeout=0):
            pytest.fail("the block ran")
        assert outer.held() and is_busy(other, a)
    assert other.lock(a).acquire(timeout=MAX_WAIT)


def test_one_reentrant_result_nests_in_exit_stacks(here, other, names):
    locks = here.locks(*names, reentrant=True)
    with ExitStack() as outer:
        holds = outer.enter_context(locks)
        with ExitStack() as inner:
            inner.enter_context(locks)
        assert all(hold.held() for hold in holds.values())
    assert all(other.lock(name).acquire(timeout=MAX_WAIT) for name in names)


def test_the_options_apply_to_every_lock(here, other, names):
    with here.locks(*names, shared=True), other.locks(*names, shared=True, timeout=MAX_WAIT) as holds:
        assert [hold.shared for hold in holds.values()] == [True, True]
    with here.locks(*names, ttl=600) as holds:
        for hold in holds.values():
            hold.renew()  # needs a TTL
    names = [f"{name}/pool" for name in names]
    with here.locks(*names, permits=2), other.locks(*names, permits=2, timeout=MAX_WAIT) as holds:
        assert [hold.slot for hold in holds.values()] == [1, 1]
    for bad in (
        {"priority": 1001},
        {"lock_delay": -1},
        {"cached": True, "ttl": 5},
        {"reentrant": True, "shared": True},
    ):
        with pytest.raises(coord.ConfigurationError):
            here.locks(**bad)


def test_the_ttls_are_renewed_during_the_wait_and_start_with_the_block(here, other, names, monkeypatch):
    a, b = names
    ttl, busy = 600, take(other, b)
    assert not here.lock(a).locked()  # starts a lazy coordinator
    loop = caller_of(sync(here)).running_loop()
    monkeypatch.setattr(several_ttls, "_INTERVAL", 0.1 / ttl)

    def expiries():
        return {request.name: request.until for request in loop.local.requests.in_use() if request.name in names}

    def release_after_a_renewal():
        try:
            first = until(lambda: expiries().get(a), "the first lock")
            until(lambda: expiries()[a] > first and other.lock(b).describe().waiting, "a renewal")
            return expiries()[a]
        finally:
            busy.release()

    releasing = in_thread(release_after_a_renewal)
    with here.locks(a, b, ttl=ttl, timeout=MAX_WAIT):
        assert min(expiries().values()) > releasing.result(MAX_WAIT)


@pytest.mark.parametrize("timeout", [0, MAX_WAIT])
def test_a_nested_block_raises_whatever_its_timeout(here, other, names, timeout):
    a, b = names
    with take(other, a), here.lock(b) as hold:
        for inner in (here.lock(b, timeout=timeout), here.locks(a, b, timeout=timeout)):
            with pytest.raises(coord.AlreadyHeld, match="would wait for itself"), inner:
                pytest.fail("the block ran")
        for options in ({"timeout": timeout}, {"on_busy": "raise"}, {"timeout": timeout, "reentrant": True}):
            with pytest.raises(coord.AlreadyHeld, match="would wait for itself"):
                here.locked(b, **options)(lambda: 1)()
        assert here.locked(b, on_busy="skip")(lambda: 1)() is None
        assert once_answered(here.locked(b, on_busy="skip", timeout=0.1)(lambda: 1)) is None
        assert here.lock(b).acquire(timeout=0.01) is None
        assert hold.held()


@pytest.mark.parametrize("timeout", [-1, MAX_WAIT])
def test_a_nested_block_raises_if_its_outer_blocks_have_all_permits(here, prefix, timeout):
    first, second, third = (here.lock(prefix, permits=2, timeout=timeout) for _ in range(3))
    with first, second, pytest.raises(coord.AlreadyHeld, match="would wait for itself"), third:
        pytest.fail("the block ran")


@pytest.mark.parametrize("end", ["é" * 300, "\ud800"], ids=["long", "surrogate"])
def test_all_forms_shorten_a_name_alike(here, other, prefix, end):
    name, similar = prefix + end, f"{prefix}{end}!"
    short = here.locked(lambda: name)(lambda hold: hold.name)()
    assert here.locked(name)(lambda hold: hold.name)() == short == here.lock(name).name != name
    with here.locks(name, similar, short) as holds:
        assert holds[name].name == holds[short].name == short != holds[similar].name
        assert is_busy(other, name) and other.check_sequencer(holds[name].sequencer)
