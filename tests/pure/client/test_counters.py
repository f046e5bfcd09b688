"""A node's internal counters."""

import pytest

from coord._client.counters import BOUNDS, RECENT_MAX, Counters, Durations, NotableEvent
from coord._consensus.wire import frame as frames


def test_every_reason_to_drop_a_frame_is_counted_from_the_start() -> None:
    counters = Counters()
    assert counters.frames_dropped == dict.fromkeys(frames.REASONS, 0)
    assert counters.dropped("magic")
    assert not counters.dropped("magic")
    assert counters.dropped("cluster")
    assert (counters.frames_dropped["magic"], counters.frames_dropped["cluster"]) == (2, 1)


def test_two_nodes_share_no_counter() -> None:
    one, other = Counters(), Counters()
    one.dropped("magic")
    one.record_lag(1.0)
    one.record_event(0.0, "role", "x")
    assert other.frames_dropped["magic"] == 0
    assert sum(other.loop_lag.buckets) == 0
    assert other.recent == ()


def test_only_the_newest_events_are_kept() -> None:
    counters = Counters()
    held = counters.recent
    for number in range(RECENT_MAX + 10):
        counters.record_event(float(number), "role", str(number))
    assert held == ()
    assert [note.text for note in counters.recent] == [str(number) for number in range(10, RECENT_MAX + 10)]
    assert counters.recent[-1] == NotableEvent(RECENT_MAX + 9.0, "role", str(RECENT_MAX + 9))


def test_role_changes_count_elections_leaders_and_step_downs() -> None:
    counters = Counters()
    scenario = [
        ("pre-candidate", 1, None),
        ("candidate", 2, None),
        ("leader", 2, "a"),
        ("follower", 3, None),
        ("follower", 3, "b"),
        ("pre-candidate", 3, None),
        ("follower", 3, "b"),
        ("candidate", 4, None),
        ("leader", 4, "a"),
    ]
    for at, (role, term, leader) in enumerate(scenario):
        counters.role_changed(float(at), role, term, leader, "as told")
    assert (counters.elections, counters.leader_changes, counters.step_downs) == (2, 3, 1)
    assert len(counters.recent) == len(scenario)
    assert counters.recent[2].text == "leader in term 2, Raft leader a: as told"


@pytest.mark.parametrize("seconds", [0.0, BOUNDS[0], BOUNDS[0] * 1.01, 0.1, BOUNDS[-1], 1e9])
def test_a_duration_is_counted_in_the_bucket_that_holds_it(seconds: float) -> None:
    durations = Durations()
    durations.add(seconds)
    (bucket,) = [number for number, count in enumerate(durations.buckets) if count]
    bounds = (-1.0, *BOUNDS, float("inf"))
    assert bounds[bucket] < seconds <= bounds[bucket + 1]
    assert durations.total == seconds


def test_the_longest_lag_is_kept() -> None:
    counters = Counters()
    for seconds in (0.1, 0.3, 0.2):
        counters.record_lag(seconds)
    assert counters.loop_lag_max == 0.3
    assert sum(counters.loop_lag.buckets) == 3
