"""Measures locks on real processes: log entries, hand-overs, idle cost, and the accuracy of timeouts.

Counts are asserted here. Durations are returned for the caller to assess.
"""

import contextlib
from collections.abc import Callable, Iterator
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

from real.campaigns.locks.checker import check_order, check_replayed
from real.campaigns.locks.harness import LockHarness
from real.campaigns.locks.truth import replay
from real.campaigns.measuring import percentile
from real.campaigns.parent import call_all
from support.member_processes import MemberProcess

#: The timeout of `acquire`, and the time within which the call should return, in seconds.
TIMEOUT, PUNCTUAL = 1.0, 1.1
TRIES, TRIES_AT_A_TIME = 100, 10
NAME = "measured"

HEAD = ["measured", "result"]


class Results(NamedTuple):
    """The rows of the table, and the durations for the caller to assess."""

    lines: list[list[str]]
    times: list[float]


class Measurement(NamedTuple):
    name: str
    #: Takes a group with the default options, and whether to run the short variant.
    measure: Callable[[LockHarness, bool], Results]


def run(one: Measurement, quick: bool, directory: Path) -> list[list[str]]:
    """Run a measurement on a new group, and return its rows of the table."""
    with group(directory) as harness:
        return one.measure(harness, quick).lines


@contextlib.contextmanager
def group(directory: Path) -> Iterator[LockHarness]:
    """Start a group that can be used for one measurement or for all of them."""
    with LockHarness(directory, "plain", "abc", {}, lock_delay=0.0) as harness:
        harness.start(*harness.names)
        yield harness


# ---------------------------------------------------------------------------------------------------------------------
# Costs.


def cost(harness: LockHarness, quick: bool) -> Results:
    """Time an uncontended acquire and release, and check that they add exactly two log entries."""
    count, lines = 50 if quick else 1000, []
    leader = harness.leads()
    for name, where in ((leader, "the leader"), (harness.others(leader)[0], "a follower")):
        harness[name].call("cycles", name=NAME, count=20)
        took = _two_entries_each(harness, name, count)
        lines.append(
            [
                f"acquire + release, alone, group of three on one disk, on {where}",
                f"p50 {1000 * percentile(took, 0.5):.2f} ms, p99 {1000 * percentile(took, 0.99):.2f} ms; "
                f"{2 * count} entries for {count}",
            ]
        )
    return Results(lines, [])


def _two_entries_each(harness: LockHarness, name: str, count: int) -> list[float]:
    def state() -> dict[str, Any]:
        settled: dict[str, Any] = harness.settled()[0]
        return settled

    for _ in range(5):
        before = state()
        took: list[float] = harness[name].call("cycles", name=NAME, count=count)
        after = state()
        if after["term"] == before["term"]:
            entries = after["last_index"] - before["last_index"]
            assert entries == 2 * count, f"{count} cycles of acquire and release added {entries} entries"
            return took
    raise AssertionError("an election interrupted every attempt")


def idle(harness: LockHarness, quick: bool) -> Results:
    """Check that waiters add no log entries, messages or loop iterations, and measure their CPU time."""
    seconds = 1.0 if quick else 5.0
    leader = harness.leads()
    holder = harness[harness.others(leader)[0]]
    holder.call("hold", name=NAME)
    without = _counted(harness, seconds)
    for name, threads in zip(harness.names, (6, 5, 5), strict=True):
        harness[name].call("begin_waiting", name=NAME, threads=threads)
    harness.until(lambda: len(harness[leader].call("lock", name=NAME)["waiting"]) == 16, "16 waiters")
    harness.settled()
    during = _counted(harness, seconds)
    holder.call("release_held")
    used = [time for name in harness.names for time in harness[name].call("end_waiting")]
    # A busy machine may run fewer timers in any period, so take the larger of two baselines.
    again = _counted(harness, seconds)
    without = {what: max(count, again[what]) for what, count in without.items()}
    assert during["entries"] == 0, f"{during['entries']} entries while 16 did nothing but wait"
    # Allow 25 % more than the timers of three members cause. If the 16 waiters polled once a second, they would add 32
    # messages per second.
    for what in ("frames_sent", "turns"):
        most = without[what] * 1.25 + 10
        assert during[what] <= most, f"{during[what]} {what} while 16 waited for {seconds} s, {without[what]} without"
    assert len(used) == 16
    text = (
        f"{during['frames_sent']} frames and {during['turns']} turns in three members in {seconds:g} s, without them "
    )
    text += f"{without['frames_sent']} and {without['turns']}; no entries; at most "
    text += f"{1000 * max(used):.1f} ms of processor time in the thread of a waiter"
    return Results([["16 waiters", text]], [])


def _counted(harness: LockHarness, seconds: float) -> dict[str, int]:
    """Return the members' summed counters for a period of `seconds` without an election."""
    while True:
        term = harness[harness.leads()].call("status")["term"]
        before = [harness[name].call("counters") for name in harness.names]
        harness.hold(seconds)
        after = [harness[name].call("counters") for name in harness.names]
        if harness[harness.leads()].call("status")["term"] == term:
            break
    return {what: sum(late[what] - early[what] for early, late in zip(before, after, strict=True)) for what in after[0]}


def hand_over(harness: LockHarness, quick: bool) -> Results:
    """With 16 contenders in 3 processes, check that the entry of each release also grants the lock to a waiter."""
    seconds = 1.0 if quick else 10.0
    harness.leads()
    for name, threads in zip(harness.names, (6, 5, 5), strict=True):
        harness[name].call("begin_cycles", name=NAME, threads=threads)
    harness.hold(0.3)
    first = harness["a"].call("status")["applied_index"]
    harness.hold(seconds)
    last = harness["a"].call("status")["applied_index"]
    call_all(harness.members.values(), "end_cycles")
    outcome = harness.collect_outcome(NAME)
    truth = replay(outcome.batches, NAME)
    check_replayed(truth, outcome.state_hash)
    check_order(truth)
    pairs = [(one, two) for one, two in pairwise(truth.grants) if first < two.granted <= last]
    waited = [(one, two) for one, two in pairs if two.asked]
    for one, two in waited:
        assert one.gone == two.granted, f"{two} was granted {two.granted - one.gone} entries after the lock was free"
    assert len(waited) > len(pairs) / 2, f"only {len(waited)} of {len(pairs)} had to wait for it"
    text = (
        f"{len(pairs) / seconds:.0f} a second; {len(waited)} of {len(pairs)} to one who waited, each of these in the "
    )
    text += f"entry of the release; {(last - first) / len(pairs):.2f} entries each (the release, and the next request)"
    return Results([["hand-offs among 16 contenders in 3 processes", text]], [])


# ---------------------------------------------------------------------------------------------------------------------
# Timeouts.


def _tell(what: str, times: list[float]) -> Results:
    late = sum(time > PUNCTUAL for time in times)
    assert min(times) >= TIMEOUT, f"an acquire gave up after {min(times):.3f} s, before its timeout"
    text = f"p50 {percentile(times, 0.5):.3f} s, max {max(times):.3f} s; {late} of {len(times)} after {PUNCTUAL} s"
    return Results([[f"acquire(timeout=1) {what}", text]], times)


def _tries(harness: LockHarness, name: str, tries: int) -> list[float]:
    took: list[float] = harness[name].call("try_in_vain", name=NAME, tries=tries, timeout=TIMEOUT)
    return took


def _rounds(quick: bool) -> int:
    return 1 if quick else TRIES // TRIES_AT_A_TIME


def _nothing_left(harness: LockHarness) -> None:
    """Wait until the requests that timed out have left the lock and its queue."""
    idle_lock: dict[str, Any] = {"holders": [], "waiting": []}
    for member in harness.members.values():
        harness.until(partial(_is, member, idle_lock), f"a lock that {member.name} knows to be idle")


def _is(member: MemberProcess, lock: dict[str, Any]) -> bool:
    return bool(member.call("lock", name=NAME) == lock)


def contended(harness: LockHarness, quick: bool) -> Results:
    times = []
    leader = harness.leads()
    holder, other = tuple(harness.others(leader))
    harness[holder].call("hold", name=NAME)
    for number in range(_rounds(quick)):
        times += _tries(harness, (leader, other)[number % 2], TRIES_AT_A_TIME)
    harness[holder].call("release_held")
    _nothing_left(harness)
    return _tell("of what another holds", times)


def without_quorum(harness: LockHarness, quick: bool) -> Results:
    times = []
    left = harness.others(harness.leads())[0]
    for name in harness.others(left):
        harness.pause(name)
    for _ in range(_rounds(quick)):
        times += _tries(harness, left, TRIES_AT_A_TIME)
    for name in harness.others(left):
        harness.resume(name)
    harness.leads()
    _nothing_left(harness)
    return _tell("without quorum", times)


def paused_leader(harness: LockHarness, quick: bool) -> Results:
    """Pause the leader while it holds the lock, so that the next leader cannot grant it either."""
    times = []
    for _ in range(_rounds(quick)):
        leader = harness.leads()
        harness[leader].call("hold", name=NAME)
        harness.pause(leader)
        times += _tries(harness, harness.others(leader)[0], TRIES_AT_A_TIME)
        harness.resume(leader)
        harness[leader].call("release_held")
        _nothing_left(harness)
    return _tell("with a leader that is stopped", times)


ALL = [
    Measurement("cost", cost),
    Measurement("idle", idle),
    Measurement("hand-over", hand_over),
    Measurement("timeout, contended", contended),
    Measurement("timeout, no quorum", without_quorum),
    Measurement("timeout, paused leader", paused_leader),
]
