"""When a leader's loop over a quiet watch is interrupted, and when that is warned about. All times are in seconds."""

import pytest

from coord._features.locks.leader_watches import interrupt_time, is_event_near, latest_slow_wait


@pytest.mark.parametrize(("signalled", "slow", "expected"), [(1, 0, 10), (9, 0, 11), (1, 6, 20), (60, 6, 62)])
def test_the_time_of_the_interruption(signalled, slow, expected):
    assert interrupt_time(100, 100 + signalled, slow) == 100 + expected


@pytest.mark.parametrize(
    ("waited", "slow", "expected"), [(19, 0, True), (20, 0, False), (20, 60, False), (41, 60, True), (80, 60, False)]
)
def test_whether_an_event_was_near(waited, slow, expected):
    assert is_event_near(waited, slow) is expected


@pytest.mark.parametrize(("waited", "slow", "expected"), [(5, 0, 0), (6, 0, 6), (1, 30, 30), (6, 30, 6)])
def test_only_a_slow_wait_is_remembered(waited, slow, expected):
    assert latest_slow_wait(waited, slow) == expected
