"""Tests for the load generator: quantiles, latencies at a fixed rate, and the workloads."""

import json
import math
import runpy
import threading
from collections import Counter
from collections.abc import Callable
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

import coord
from coord.cli.diagnostics import load
from support.checkout import ROOT

#: The workloads of the benchmarks, which are not installed with the package.
extra = SimpleNamespace(**runpy.run_path(str(ROOT / "benchmarks" / "calls.py")))

DURATIONS = st.lists(st.floats(1e-8, 1e3), min_size=1, max_size=200)


def histogram(durations: list[float]) -> load.Histogram:
    made = load.Histogram()
    made.add(durations)
    return made


@given(DURATIONS, st.sampled_from([0.0, 0.5, 0.9, 0.99, 0.999, 1.0]))
def test_a_quantile_is_within_one_percent_of_the_exact_one(durations: list[float], fraction: float) -> None:
    exact = sorted(durations)[max(1, math.ceil(fraction * len(durations))) - 1]
    assert histogram(durations).quantile(fraction) == pytest.approx(exact, rel=0.0101)


@given(DURATIONS, st.floats(1e-8, 1e3))
def test_within_is_accurate_to_two_percent(durations: list[float], bound: float) -> None:
    fewest, most = (sum(each <= bound * factor for each in durations) for factor in (0.98, 1.02))
    assert fewest <= histogram(durations).within(bound) <= most


def test_the_maximum_is_exact_and_zero_if_empty() -> None:
    assert histogram([0.001, 0.12345, 0.1]).quantile(1.0) == 0.12345
    assert load.Histogram().quantile(0.5) == 0.0


@given(DURATIONS, DURATIONS)
def test_histograms_merge_and_round_trip_through_json(some: list[float], others: list[float]) -> None:
    merged = extra.joined([load.Result(2.0, histogram(some)), load.Result(1.0, histogram(others))])
    sent = extra.from_json(json.loads(json.dumps(extra.to_json(merged))))
    whole = histogram(some + others)
    assert (sent.seconds, sent.took.buckets, sent.took.longest) == (2.0, whole.buckets, whole.longest)


class Clock:
    """A fake clock that advances only when a caller sleeps or works."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 100.0
        monkeypatch.setattr(load, "_clock", lambda: self.now)
        monkeypatch.setattr(load, "time", SimpleNamespace(sleep=self.spend))

    def spend(self, seconds: float) -> None:
        self.now += seconds


def test_an_open_loop_has_no_coordinated_omission(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock(monkeypatch)

    def call(number: int) -> None:
        clock.spend(0.5 if number == 2 else 0.001)

    result = load.open_loop(lambda: call, rate=10, callers=1, seconds=1.0)
    # The slow call is due at 0.2 s. Later calls start late, and their latency counts from their due time.
    waits = [0.5, 0.401, 0.302, 0.203, 0.104, 0.005, 0.001, 0.001, 0.001, 0.001]
    assert len(result.took) == 10
    for place, wait in enumerate(sorted(waits), 1):
        assert result.took.quantile(place / 10) == pytest.approx(wait, rel=0.02)
    assert result.gap == pytest.approx(0.7 - 0.101)


def test_an_open_loop_counts_failures_separately(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock(monkeypatch)

    def call(number: int) -> None:
        clock.spend(0.001)
        if number >= 4:
            raise TimeoutError

    result = load.open_loop(lambda: call, rate=10, callers=1, seconds=1.0)
    assert (len(result.took), result.failed) == (4, Counter(TimeoutError=6))
    # No call succeeded after 0.301 s.
    assert result.gap == pytest.approx(1.0 - 0.301)


def test_a_closed_loop_calls_back_to_back(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock(monkeypatch)
    result = load.closed_loop(lambda: lambda number: clock.spend(0.25), callers=1, seconds=1.0)
    assert (len(result.took), result.seconds, result.rate, result.took.longest) == (4, 1.0, 4.0, 0.25)


def test_each_caller_creates_its_own_call_and_call_numbers_are_unique() -> None:
    makers: list[int] = []
    numbers: list[int] = []

    def make() -> Callable[[int], None]:
        makers.append(threading.get_ident())
        return numbers.append

    load.closed_loop(make, callers=4, seconds=0.02)
    assert len(set(makers)) == len(makers) == 4
    assert len(set(numbers)) == len(numbers) > 0


def test_a_closed_loop_raises_the_first_failure() -> None:
    def make() -> Callable[[int], None]:
        raise LookupError("no lock to be had")

    with pytest.raises(LookupError, match="no lock"):
        load.closed_loop(make, callers=3, seconds=10.0)


def test_a_failure_stops_the_other_callers() -> None:
    def call(number: int) -> None:
        if number == 2:
            raise LookupError("no key")

    with pytest.raises(LookupError, match="no key"):
        load.closed_loop(lambda: call, callers=3, seconds=math.inf)


def test_in_flight_calls_never_exceed_the_window() -> None:
    begun: list[int] = []
    done: list[int] = []
    most = 0

    def begin(number: int) -> Callable[[], None]:
        nonlocal most
        begun.append(number)
        most = max(most, len(begun) - len(done))
        return lambda: done.append(number)

    result = extra.pipelined(begin, window=8, calls=100)
    assert (begun, done, most, len(result.took)) == (list(range(100)), list(range(100)), 8, 100)


@pytest.mark.parametrize(
    "calls", [load.puts, load.reads, extra.local_reads, extra.mixed, load.own_lock, extra.shared_lock]
)
def test_every_workload_runs_against_a_group(calls: Callable[[load.LoadTarget], load.Call]) -> None:
    with coord.Node(registry=None) as node:
        target = extra.CoordTarget(node)
        assert len(load.closed_loop(lambda: calls(target), callers=2, seconds=0.05).took) >= 2
        written = calls in (load.puts, extra.mixed)
        assert bool(node.config) == written


def test_a_fan_out_waits_for_every_watcher() -> None:
    told: list[bytes] = []

    class Target(extra.CoordTarget):
        def watch(self, key: str, tell: Callable[[bytes], object]) -> Callable[[], object]:
            def both(value: bytes) -> None:
                told.append(value)
                tell(value)

            return super().watch(key, both)

    with coord.Node(registry=None) as node:
        with extra.fan_out(Target(node), watchers=5) as call:
            for number in range(3):
                call(number)
                assert told[-5:] == [load.value_of(number)] * 5
        node.config["watched"] = b"nobody watches any more"
        assert len(told) == 15


def test_all_async_puts_are_applied() -> None:
    with coord.Node(registry=None) as node:
        extra.pipelined(extra.async_puts(extra.CoordTarget(node), keys=50), window=16, calls=200)
        assert (len(node.config), node.config["k0000049"]) == (50, load.value_of(199))
