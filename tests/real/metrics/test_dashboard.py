"""The Grafana dashboard's layout, and the values of its queries according to promtool and a real Prometheus."""

import json
import re
from itertools import combinations
from pathlib import Path

import pytest

import coord
from coord._client.counters import Counters
from coord.cli.main import main
from coord.metrics.families import FAMILIES, client_sample
from real.metrics.dashboard_queries import DASHBOARD, QUERIES, interpolate
from real.metrics.prometheus import PROGRAM, Prometheus, ScrapedGroup
from real.metrics.series import AT, HEALTHY, needs_promtool, of, promtool, returns, rising, scraped, steady, step
from support.ports import free_addresses
from support.waiting import until

ITEMS = [item for outer in DASHBOARD["panels"] for item in (outer, *outer.get("panels", ()))]
PANELS = [panel for panel in ITEMS if panel["type"] != "row"]


def check(directory, series, expected, at=AT):
    """Check the samples of some queries, by title and legend, with one and with two targets per node."""
    checks = [returns(interpolate(QUERIES[key]), samples, at) for key, samples in expected.items()]
    promtool(directory, [(scraped(series, targets), {"promql_expr_test": checks}) for targets in (1, 2)])


def named(name, value):
    return {f'{{group="g",name={json.dumps(name, ensure_ascii=False)}}}': value}


def test_panels_do_not_overlap() -> None:
    places = [(p["gridPos"], p["title"]) for p in ITEMS]
    assert len({panel["id"] for panel in ITEMS}) == len(places)
    for (one, title), (other, another) in combinations(places, 2):
        beside = one["x"] + one["w"] <= other["x"] or other["x"] + other["w"] <= one["x"]
        below = one["y"] + one["h"] <= other["y"] or other["y"] + other["h"] <= one["y"]
        assert beside or below, (title, another)
    assert all(place["x"] + place["w"] <= 24 for place, _ in places)


def test_panels_that_need_members_are_in_collapsed_rows():
    client = client_sample(Counters(metric_values={"pending": 0, "locks_held": 0}))
    on_postgresql = {key[0] for key in client.counters | client.gauges}
    on_postgresql |= {name for name, family in FAMILIES.items() if family.kind or name.startswith("coord_shards_")}
    on_postgresql |= {"coord_raft_has_leader", "coord_sessions", "coord_config_keys", "coord_problem"}
    visible = json.dumps([item for item in DASHBOARD["panels"] if not item.get("collapsed")])
    assert set(re.findall(r"(coord_\w+?)(?:_total|_sum|_count|_bucket)?\b", visible)) - on_postgresql == set()


def test_the_command_prints_the_dashboard(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["monitoring", "dashboard"]) == 0
    assert json.loads(capsys.readouterr().out) == DASHBOARD


@pytest.mark.slow
@pytest.mark.skipif(PROGRAM is None, reason="needs Debian's package prometheus")
def test_panels_by_node_have_data_in_a_real_group(tmp_path: Path) -> None:
    group = ScrapedGroup(tmp_path, free_addresses())
    with group, coord.connect(list(group.peers.values())) as client, Prometheus(tmp_path, group.targets) as prometheus:
        leader = group.leader()

        def busy() -> bool:
            for number in range(10):
                client.config["k"] = number
                leader.call("put", key="own", value=number)
            return len(prometheus.query("count_over_time(coord_up[1m]) > 5")) == 3

        until(busy, "each member has been scraped six times")
        by_node = {key: expression for key, expression in QUERIES.items() if "${name:" not in expression}
        # `elastic/test_monitoring.py` checks that elastic groups export the `coord_elastic_` metrics.
        by_node = {key: expression for key, expression in by_node.items() if "coord_elastic_" not in expression}
        assert [
            key for key, expression in by_node.items() if not prometheus.query(interpolate(expression, "10s"))
        ] == []
        for variable in DASHBOARD["templating"]["list"][2:4]:
            selector, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]).groups()
            assert prometheus.query(interpolate(selector))[0]["metric"][label]


def test_titles_and_legends_are_unique():
    assert len({panel["title"] for panel in PANELS}) == len(PANELS)
    assert len(QUERIES) == sum(len(panel["targets"]) for panel in PANELS)


def test_table_options_refer_to_existing_columns():
    tables = [panel for panel in PANELS if panel["type"] == "table"]
    assert [table["title"] for table in tables] == ["Jobs", "Elections", "Locks", "Schedules"]
    for table in tables:
        headings = table["transformations"][1]["options"]["renameByName"]
        assert table["options"]["sortBy"][0]["displayName"] in headings.values()
        assert all(target["instant"] and f"Value #{target['refId']}" in headings for target in table["targets"])


@needs_promtool
def test_no_query_depends_on_the_number_of_targets(tmp_path):
    # Every series is nonzero, because twice 0 would go unnoticed.
    series = {name: steady(1) if "leader{" in name or "role{" in name else rising(60) for name in HEALTHY}
    known = {name.partition("{")[0] for name in series}
    for metric in set(re.findall(r"coord_\w+", " ".join(QUERIES.values()))) - known:
        variants = [{"le": "1"}, {"le": "+Inf"}] if metric.endswith("_bucket") else [{"name": "x"}]
        series |= {of(metric, node, **labels): rising(60) for node in "ab" for labels in variants}
    series[of("coord_raft_commit_index", "a")] = rising(61)
    series[of("coord_raft_leader_contact_timestamp_seconds", "a")] = rising(59)
    other_group = {name.replace('group="g"', 'group="h"'): values for name, values in series.items()}
    checks = []
    for expression in QUERIES.values():
        once, twice = (interpolate(expression, group=[group]) for group in "gh")
        checks.append(returns(f"(sum({once}) > 0) / sum({twice})", {"{}": 1}))
        checks.append(returns(f"count({interpolate(expression)}) / count({once})", {"{}": 2}))
    promtool(tmp_path, [(scraped(series, 1) | scraped(other_group, 2), {"promql_expr_test": checks})])


@needs_promtool
def test_rates_have_data_when_zoomed_in_with_one_scrape_a_minute(tmp_path):
    series = {}
    checks = []
    for target in (target for panel in PANELS for target in panel["targets"] if "$__rate_interval" in target["expr"]):
        for metric in re.findall(r"coord_\w+", target["expr"]):
            series |= {of(metric, "a", le=bound): rising(60) for bound in ("1", "+Inf")}
        # When zoomed in, Grafana's window is four times the query's minimum step, which defaults to 15 s.
        window = 4 * int(target.get("interval", "15s").removesuffix("s"))
        checks.append(returns(f"count({interpolate(target['expr'], f'{window}s')} > 0)", {"{}": 1}, "40m30s"))
    assert checks
    promtool(tmp_path, [(series, {"promql_expr_test": checks})])


def test_reporting_nodes_and_problems_come_first():
    ordered = sorted(PANELS, key=lambda panel: (panel["gridPos"]["y"], panel["gridPos"]["x"]))
    assert [panel["title"] for panel in ordered[:2]] == ["Reporting nodes", "Problems"]


@pytest.mark.parametrize(
    ("title", "colors"),
    [("Reporting nodes", {0: "red", 1: "green"}), ("Failure tolerance", {-1: "red", 0: "orange", 1: "green"})],
)
def test_low_values_are_not_green(title, colors):
    (steps,) = (panel["fieldConfig"]["defaults"]["thresholds"]["steps"] for panel in PANELS if panel["title"] == title)
    for value, color in colors.items():
        assert [one["color"] for one in steps if one["value"] is None or one["value"] <= value][-1] == color


@needs_promtool
def test_a_dead_group_has_no_reporting_nodes(tmp_path):
    dead = {of("coord_up", node, group="dead"): step(1, None, 20) for node in "ab"}
    alive = {of("coord_up", node): steady(node != "stalled") for node in ("a", "b", "stalled")}
    query = "Reporting nodes", "{{group}}"
    check(tmp_path, dead | alive, {query: {'{group="g"}': 2, '{group="dead"}': 0}})
    check(tmp_path, {of("coord_up", "a"): step(1, None, 5)}, {query: {"{}": 0}})


@needs_promtool
def test_spares_are_not_counted_as_members(tmp_path):
    spare = {
        of("coord_raft_role", "c", role="follower"): steady(0),
        of("coord_raft_role", "c", role="spare"): steady(1),
    }
    check(tmp_path, HEALTHY | spare, {("Members running", "{{group}}"): {'{group="g"}': 2}})


@needs_promtool
def test_clients_and_stalled_members_are_not_counted_as_members(tmp_path):
    series = {name: values for name, values in HEALTHY.items() if 'node="c"' not in name}
    series[of("coord_up", "c")] = steady(0)
    check(tmp_path, series, {("Members running", "{{group}}"): {'{group="g"}': 2}})


@needs_promtool
def test_jobs_table(tmp_path):
    series = HEALTHY | {
        of("coord_job_runs_total", "a", name="report", result="succeeded"): step(70, 71, 20),
        of("coord_job_runs_total", "b", name="report", result="failed"): step(None, 2, 30),
        of("coord_job_duration_seconds_count", "a", name="report"): step(70, 71, 20),
        of("coord_job_duration_seconds_sum", "a", name="report"): step(700, 710, 20),
        of("coord_job_duration_seconds_count", "b", name="report"): step(None, 2, 30),
        of("coord_job_duration_seconds_sum", "b", name="report"): step(None, 2, 30),
        of("coord_job_running", "c", name="report"): steady(1),
        of("coord_job_last_success_timestamp_seconds", "a", name="report"): steady(1200),
        of("coord_job_consecutive_failures", "a", name="report"): steady(2),
        of("coord_job_failing_keys", "a", name="report"): steady(5),
        # The client has not seen the last success.
        of("coord_job_consecutive_failures", "client", name="report"): steady(9),
    }
    row = {
        "Last success": 1_200_000,
        "Consecutive failures": 2,
        "Failing keys": 5,
        "Running": 1,
        "Succeeded": 1,
        "Failed": 2,
        "Mean duration": 4,
    }
    check(tmp_path, series, {("Jobs", column): named("report", value) for column, value in row.items()})


@needs_promtool
def test_the_time_since_contact_with_the_leader_does_not_depend_on_a_members_clock(tmp_path):
    series = {}
    for node, last_turn, contact in (
        ("behind", "-3600+60x45", "-3601+60x45"),
        ("ahead", "3600+60x45", "3599+60x45"),
        ("partitioned", rising(60), steady(2000)),
        ("stalled", steady(600), steady(600)),
    ):
        series[of("coord_loop_last_turn_timestamp_seconds", node)] = last_turn
        series[of("coord_raft_leader_contact_timestamp_seconds", node)] = contact
    ages = {f'{{group="g",node="{node}"}}': age for node, age in (("behind", 1), ("ahead", 1), ("partitioned", 400))}
    check(tmp_path, series, {("Time since contact with the Raft leader", "{{group}}/{{node}}"): ages})


@needs_promtool
def test_schedules_table_ignores_a_stale_client(tmp_path):
    series = dict(HEALTHY)
    for node, last_success, due, overdue in [*((node, 1200, 2300, 100) for node in "abc"), ("client", 600, 1100, 1300)]:
        series[of("coord_schedule_last_success_timestamp_seconds", node, name="report")] = steady(last_success)
        series[of("coord_schedule_next_due_timestamp_seconds", node, name="report")] = steady(due)
        series[of("coord_schedule_overdue_seconds", node, name="report")] = steady(overdue)
    row = {"Last success": 1_200_000, "Next run": 2_300_000, "Overdue": 100}
    check(tmp_path, series, {("Schedules", column): named("report", value) for column, value in row.items()})


@needs_promtool
def test_elections_table_has_one_row_per_election(tmp_path):
    series = HEALTHY | {
        of("coord_election_has_leader", "a", name="vacant"): steady(0),
        of("coord_election_has_leader", "a", name="not scraped"): steady(1),
    }
    rows = {'{group="g",name="scheduler",node="b"}': 1} | named("vacant", 0) | named("not scraped", 1)
    check(tmp_path, series, {("Elections", "Has leader"): rows})


@needs_promtool
def test_shard_items_are_counted_once_and_ignore_a_partitioned_member(tmp_path):
    series = HEALTHY | {
        of("coord_shards_unowned", node): steady(count) for node, count in zip("abc", (2, 2, 9), strict=True)
    }
    series[of("coord_raft_has_leader", "c")] = steady(0)
    expected = {"items": 16, "unowned": 2}
    check(tmp_path, series, {("Shard items", "{{group}} " + what): {'{group="g"}': n} for what, n in expected.items()})


#: A counter as each target shows it, and its increase from minute 10 to minute 40.
COUNTERS = {
    "first appears as 1": ([step(None, 1, 20)], 1),
    "first appears in the last scrape": ([step(None, 1, 40)], 1),
    "idle": ([steady(7)], 0),
    "rises just after the start of the range": ([step(7, 8, 11)], 1),
    "scrape gap at the start of the range": (["7x2 stale _x15 8x25"], 1),
    "node has stopped": (["7x14 9x5 stale"], 2),
    # After a reset the query uses increase(), which extrapolates from the samples' 29 minutes to the range's 30.
    "reset within the range": (["7x19 0x9 3x15"], 3 * (30 / 29)),
    "reset during a scrape gap": (["7x2 stale _x15 2x25"], 2),
    "one target lags, and the other disappears": (["7x14 9x3 stale", step(7, 9, 22)], 2),
    "new target of a running node": (["7x14 stale", step(None, 9, 20)], 2),
    "node restarted under a new target": (["7x2 stale", "_x5 1x14 3x25"], 2),
}


@needs_promtool
def test_counts_include_rare_events(tmp_path):
    series, expected = {}, {}
    for name, (targets, increase) in COUNTERS.items():
        expected |= named(name, increase)
        for number, values in enumerate(targets):
            series[of("coord_named_lock_wait_seconds_count", "a", name=name, pod=str(number))] = values
    # Prometheus 2 includes a sample at the very start of a range, and Prometheus 3 does not. Between two scrapes, both
    # select the same samples.
    check(tmp_path, series, {("Locks", "Acquired"): expected}, at="40m30s")


@needs_promtool
def test_names_with_special_characters_can_be_selected(tmp_path):
    names = [
        "customer/*",
        "customer/1",
        "a.c",
        "abc",
        'say "hi"',
        "it's",
        "C:\\dir\\",
        "(a|b)+[0]{2}^$?",
        "größe/日本",
        "a\nb",
    ]
    series = {of("coord_named_lock_holders", "a", name=name): steady(1) for name in names}
    holders = QUERIES["Locks", "Holders"]
    checks = [returns(interpolate(holders, name=[name]), named(name, 1)) for name in names]
    checks += [returns(f"count({interpolate(holders, name=chosen)})", {"{}": len(names)}) for chosen in (names, [])]
    selector = re.fullmatch(r"label_values\((.*), name\)", DASHBOARD["templating"]["list"][4]["query"])[1]
    checks.append(returns(f"count({interpolate(selector)})", {"{}": len(names)}))
    promtool(tmp_path, [(series, {"promql_expr_test": checks})])
