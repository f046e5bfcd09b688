"""The checkers of the runs with pods accept correct histories and reject each kind of violation."""

import pytest

from real.elastic import pod_history
from real.elastic.pod_history import Hold, Write

WRITES = [Write("a", "x", 1.0, 1.5), Write("b", "y", 1.25, 4.5), Write("c", "x", 2.0, 2.5)]


def test_a_lost_write_is_found() -> None:
    assert pod_history.check_writes(WRITES, ["a", "b", "c", "unacknowledged"]) == 3
    with pytest.raises(AssertionError, match="1 of 3 acknowledged writes were lost"):
        pod_history.check_writes(WRITES, ["a", "c"])


@pytest.mark.parametrize(
    ("later", "message"),
    [
        (Hold(6, "y", 1.5, 1.6), "two holders"),
        (Hold(4, "y", 3.0, 4.0), "the token did not rise"),
        (Hold(5, "y", 3.0, 4.0), "the token did not rise"),
    ],
)
def test_a_wrong_hold_is_found(later: Hold, message: str) -> None:
    first = Hold(5, "x", 1.0, 2.0)
    assert pod_history.check_holds([Hold(6, "y", 2.0, 3.0), first]) == 2
    with pytest.raises(AssertionError, match=message):
        pod_history.check_holds([later, first])


def test_a_second_group_and_an_eighth_member_are_found() -> None:
    pod_history.check_one_group({"a"})
    assert pod_history.check_size(7, voters=3) == 7
    with pytest.raises(AssertionError, match="2 groups"):
        pod_history.check_one_group({"a", "b"})
    with pytest.raises(AssertionError, match="had 8 members"):
        pod_history.check_size(8, voters=3)


def test_repeated_and_missed_due_times_are_found() -> None:
    assert pod_history.check_no_repeated_run([10, 5, 25]) == 3
    assert pod_history.missed_due_times([10, 5, 25], 5, since=4.5) == [15, 20]
    assert pod_history.missed_due_times([25], 5, since=15.5) == [20]
    with pytest.raises(AssertionError, match=r"more than once: \[5\]"):
        pod_history.check_no_repeated_run([5, 10, 5])


def test_gaps_are_measured_across_writers_and_for_each_write() -> None:
    assert pod_history.longest_gap(WRITES, since=0.0) == 2.0
    assert pod_history.slowest_write(WRITES, since=0.0) == 3.25
