"""The error of a call with several requests names the caller's timeout, and blames only a member that had time."""

import pytest

import coord
from coord._durations import deadline_after, remainder, time_left
from coord.testing import Group

pytestmark = pytest.mark.quick


@pytest.fixture
def group():
    with Group(virtual=True) as group:
        group.leader().register("r").set(0)
        yield group


def test_a_healthy_leader_is_not_blamed_for_the_last_millisecond(group):
    here = group.followers()[0]
    started = group.now

    def slow(value):
        group.run(started + 4.999 - group.now)
        return 1

    with pytest.raises(coord.OutcomeUnknown) as caught:
        here.config.update("k", slow, timeout=5)
    assert str(caught.value) == (
        "no answer within 5 s: the call's earlier steps and waits left only 0.001 s for its last request; check "
        "whether the request took effect before retrying"
    )


def test_other_writers_are_not_blamed_for_a_slow_function(group):
    with pytest.raises(coord.Unavailable, match="earlier steps of the call have used its timeout of 5 s"):
        group.leader().config.update("k", lambda value: group.run(6), timeout=5)


@pytest.mark.parametrize("left", [0.1, 1.0])
def test_a_known_fault_is_named_with_the_whole_timeout(group, left):
    here = group.followers()[0]
    started = group.now

    def cut_off(value):
        group.partition([here])
        group.run(started + 5 - left - group.now)
        return 1

    with pytest.raises((coord.Unavailable, coord.OutcomeUnknown), match=r"^no answer within 5 s: ") as caught:
        here.config.update("k", cut_off, timeout=5)
    assert "earlier steps" not in str(caught.value)


def test_a_short_timeout_of_the_caller_is_not_a_remainder(group):
    with pytest.raises(coord.OutcomeUnknown, match=r"within 0\.001 s: Raft leader '.' has not answered"):
        group.followers()[0].config.put("k", 1, timeout=0.001)


@pytest.mark.parametrize(
    "call",
    [
        lambda here, timeout: here.config.put("k", 1, timeout=timeout),
        lambda here, timeout: here.config.get("k", timeout=timeout),
        lambda here, timeout: here.config.update("k", str, timeout=timeout),
        lambda here, timeout: here.counter("c").add(timeout=timeout),
        lambda here, timeout: here.register("r").get(timeout=timeout),
        lambda here, timeout: here.election("e").lead(timeout).__enter__(),
    ],
)
def test_a_call_passes_on_the_timeout_that_a_start_has_shortened(group, call):
    here = group.followers()[0]
    with pytest.raises(coord.CoordError, match="within 5 s") as caught:
        call(here, remainder(0.0005, 5))
    assert "has not answered" not in str(caught.value)


def test_nested_deadlines_keep_the_outermost_timeout():
    inner = deadline_after(12.0, time_left(deadline_after(10.0, 5), 12.0))
    assert (inner, time_left(inner, 14.0), time_left(inner, 16.0)) == (15.0, 1.0, 0.0)
    assert f"{time_left(inner, 16.0):g}" == "5"
