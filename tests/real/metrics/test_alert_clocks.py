"""The alerts do not depend on a host's clock, or on the moments at which Prometheus scrapes and evaluates."""

import re

import pytest

from coord.metrics import dashboard
from coord.metrics.alerts import ALERTS, render
from real.metrics.series import needs_promtool, of, promtool, returns, rising, step
from support.slow import slow

pytestmark = needs_promtool

LAST_TURN = "coord_loop_last_turn_timestamp_seconds"
#: Seconds by which a host's clock is ahead of Prometheus's.
SKEWS = (-86_400, -300, 0, 300, 86_400)
#: Keeps the time of an event positive at every skew, because 0 means that there was none.
EPOCH = 100_000


def rules_of(name):
    return render(tuple(alert for alert in ALERTS if alert.name == name))


def firing(groups, at, window="1ms"):
    """Return the check that exactly these groups had a firing alert in the `window` before `at`."""
    query = f'max by (group) (max_over_time(ALERTS{{alertstate="firing"}}[{window}]))'
    return returns(query, {f'{{group="{group}"}}': 1 for group in groups}, at)


def test_no_query_reads_the_clock_of_prometheus():
    assert not re.search(r"\b(time|timestamp)\(", render() + dashboard.render())


@pytest.mark.parametrize("evaluation", [*slow("5s"), "1m"])
def test_only_a_stalled_loop_fires_at_any_clock_and_scrape_offset(tmp_path, evaluation):
    # Each behaviour gives the time of the last loop iteration at a time of scraping, or None if there is no scrape.
    behaviours = {
        "healthy": lambda now: now,
        "clock is set back": lambda now: now - 3600 * (now > 300),
        "short stall": lambda now: 300 if 300 < now < 380 else now,
        "prometheus is down": lambda now: None if 300 < now < 560 else now,
        "stalled": lambda now: min(now, 300) + now % 7 / 1000,
    }
    series, stalled = {}, []
    for name, last_turn in behaviours.items():
        for interval, offset in [(5, 0), *((60, offset) for offset in range(0, 60, 5))]:
            for skew in SKEWS:
                group = f"{name} {interval} {offset} {skew}"
                turns = [last_turn(now) if now % interval == offset else None for now in range(0, 605, 5)]
                series[of(LAST_TURN, "a", group=group)] = " ".join("_" if t is None else str(t + skew) for t in turns)
                stalled += [group] * (name == "stalled")
    checks = [firing([], "7m", "7m"), firing(stalled, "10m"), firing(stalled, "10m", "10m")]
    scenario = series, {"interval": "5s", "promql_expr_test": checks}
    promtool(tmp_path, [scenario], rules_of("CoordLoopStalled"), evaluation)


@pytest.mark.parametrize(
    ("alert", "metric"),
    [
        ("CoordGroupStartedEmpty", "coord_elastic_started_empty_timestamp_seconds"),
        ("CoordGroupRecovered", "coord_elastic_recovered_timestamp_seconds"),
    ],
)
def test_an_event_fires_for_30_minutes_at_any_clock(tmp_path, alert, metric):
    series = {}
    for skew in SKEWS:
        # The event happens after 5 minutes, by the clock of member a. Member b has no skew.
        for node, start in (("a", EPOCH + skew), ("b", EPOCH)):
            series[of(LAST_TURN, node, group=f"{skew}")] = f"{start}+60x45"
            series[of(metric, node, group=f"{skew}")] = step(0, EPOCH + skew + 300, 5)
        series[of(LAST_TURN, "a", group=f"old event {skew}")] = f"{EPOCH + skew}+60x45"
        series[of(metric, "a", group=f"old event {skew}")] = f"{EPOCH + skew - 7200}x45"
    checks = [firing([], "4m", "4m"), firing(SKEWS, "5m"), firing(SKEWS, "34m"), firing([], "45m", "10m")]
    promtool(tmp_path, [(series, {"promql_expr_test": checks})], rules_of(alert))


def test_only_new_members_excuse_leader_changes_at_any_clock(tmp_path):
    series = {}
    for skew in SKEWS:
        for node in "abc":
            series[of("coord_start_timestamp_seconds", node, group=f"new {skew}")] = step(None, 1850 + skew, 31)
            series[of("coord_raft_leader_changes_total", node, group=f"new {skew}")] = "_x31 0x3 5x10"
            series[of("coord_start_timestamp_seconds", node, group=f"old {skew}")] = f"{skew}x45"
            series[of("coord_raft_leader_changes_total", node, group=f"old {skew}")] = rising(0.35)
    old = [f"old {skew}" for skew in SKEWS]
    checks = [firing(old, "45m"), firing(old, "45m", "45m")]
    promtool(tmp_path, [(series, {"promql_expr_test": checks})], rules_of("CoordLeaderFlapping"))
