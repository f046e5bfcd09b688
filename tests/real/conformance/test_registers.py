"""Registers and decisions."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import coord
from support.waiting import until

COVERS = (coord.Register,)
pytestmark = pytest.mark.needs("registers")

LARGEST = b"x" * (64 << 10)


def test_versions_guard_writes(here, other, prefix, fork):
    register = here.register(prefix)
    fork()
    assert (register.name, register.get(), register.get(7), register.entry()) == (prefix, None, 7, None)
    first = register.compare_and_set({"a": [1]}, version=coord.ABSENT)
    assert other.register(prefix).entry() == register.entry() == coord.RegisterEntry({"a": [1]}, first)
    second = other.register(prefix).set(None)
    assert second > first and register.get(7) is None
    for stale in (lambda: register.compare_and_set(1, version=first), lambda: register.delete(version=first)):
        with pytest.raises(coord.Conflict, match=f"version {second}"):
            stale()
    assert (register.delete(version=second), register.delete()) == (True, False)
    assert register.set(1) > second


def test_no_increment_or_update_is_lost(here, other, prefix):
    with ThreadPoolExecutor(2) as pool:
        theirs = pool.submit(lambda: [other.register(prefix).increment() for _ in range(5)])
        ours = [here.register(prefix).update(lambda value: value + 1, default=0) for _ in range(5)]
    assert sorted(ours + theirs.result()) == list(range(1, 11))
    assert here.register(prefix).increment(-12) == -2


def test_the_largest_name_and_value(here, prefix):
    register = here.register(prefix + "é" * ((500 - len(prefix)) // 2))
    assert register.compare_and_set(LARGEST, version=coord.ABSENT) == register.entry().version
    assert (register.get(), here.registers(prefix + "é"), register.delete()) == (LARGEST, [register.name], True)
    with pytest.raises(coord.QuotaExceeded):
        register.set(LARGEST * 2)


def test_invalid_arguments_change_nothing(here, prefix):
    register = here.register(prefix)
    register.set("text")
    for call, error in (
        (lambda: here.register(5), TypeError),
        (lambda: here.register(""), coord.ConfigurationError),
        (lambda: here.register("x" * 501), coord.ConfigurationError),
        (lambda: register.set((1,)), coord.UnstorableValue),
        (lambda: register.compare_and_set(1, version=-1), ValueError),
        (lambda: register.increment(1.5), ValueError),
        (lambda: register.increment(), coord.Conflict),
        (lambda: register.update(lambda value: 1 / 0), ZeroDivisionError),
        (lambda: register.set(1, timeout=0), coord.Unavailable),
        (lambda: here.decide(prefix, 1, ttl=0), coord.ConfigurationError),
    ):
        with pytest.raises(error):
            call()
    assert (register.get(), here.decided(prefix)) == ("text", None)


def test_the_first_proposal_is_decided(here, other, prefix):
    assert here.decided(prefix, "open") == "open"
    assert (here.decide(prefix, LARGEST), here.decide(prefix, 2), other.decide(prefix, 3)) == (LARGEST,) * 3
    assert (here.registers(prefix), here.registers(prefix, decisions=True)) == ([], [prefix])
    assert (here.forget(prefix), here.forget(prefix), here.decided(prefix)) == (True, False, None)
    assert (here.decide(prefix, LARGEST, ttl=3600), here.decide(prefix, 2)) == (LARGEST, LARGEST)


def test_a_decision_with_a_ttl_expires(here, prefix):
    assert here.decide(prefix, 1, ttl=0.1) == 1
    until(lambda: here.decided(prefix) is None, "the end of the decision")
