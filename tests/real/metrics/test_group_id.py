"""`coord_group_id` is equal within a group and differs between groups, and an alert reports the difference."""

from contextlib import ExitStack

import pytest
from prometheus_client import CollectorRegistry

import coord
from coord.metrics.alerts import ALERTS, render
from real.metrics.series import needs_promtool, of, promtool, returns, steady, step
from support.ports import free_addresses
from support.postgres_fixtures import postgres, postgres_template  # noqa: F401
from support.waiting import MAX_WAIT, until


def reported(registry):
    """Return the values of `coord_group_id` by node."""
    samples = (sample for family in registry.collect() for sample in family.samples)
    return {sample.labels["node"]: sample.value for sample in samples if sample.name == "coord_group_id"}


def agreed(registry, nodes):
    """Wait until that many nodes report the same value, and return it."""

    def find():
        values = list(reported(registry).values())
        return values if len(values) == nodes and len(set(values)) == 1 else None

    return until(find, f"{nodes} nodes report one group")[0]


@needs_promtool
def test_only_groups_that_run_side_by_side_fire_the_alert(tmp_path):
    # The values of each case's two targets, which export the same node.
    cases = {
        "two groups": (steady(1), steady(2)),
        "two groups, and one misses scrapes": (steady(1), "2 stale " * 22),
        "two targets": (steady(1), steady(1)),
        "restart or takeover": ("1x9 stale _x3 1x30", "1x12 stale 1x30"),
        "restore": (step(1, 2, 10), step(1, 2, 11)),
        "restore on another machine": (step(1, None, 10), step(None, 2, 10)),
        "restore without staleness markers": ("1x9", step(None, 2, 9)),
        "upgrade from a release without the metric": (step(None, 1, 10), step(None, 1, 30)),
    }
    series = {
        of("coord_group_id", "node", group=name, instance=str(target)): values
        for name, targets in cases.items()
        for target, values in enumerate(targets)
    }
    for value, namespace in enumerate(("staging", "production")):
        series[of("coord_group_id", "node", group="remedy", namespace=namespace)] = steady(value)
    expected = {f'{{group="{name}"}}': 1 for name in cases if name.startswith("two groups")}
    fired = returns('max by (group) (max_over_time(ALERTS{alertstate="firing"}[40m]))', expected)
    rules = render(tuple(alert for alert in ALERTS if alert.name == "CoordGroupsShareLabels"))
    promtool(tmp_path, [(series, {"promql_expr_test": [fired]})], rules, "15s")


def test_two_applications_with_default_names_differ(tmp_path):
    def group_id(directory):
        registry = CollectorRegistry()
        with coord.from_env(data_dir=tmp_path / directory, registry=registry) as here:
            here.config["key"] = 1
            return agreed(registry, 1)

    assert group_id("staging") != group_id("production")


@pytest.mark.slow
def test_members_and_clients_agree_and_report_nothing_without_their_group(tmp_path):
    registry, peers = CollectorRegistry(), dict(zip("ab", free_addresses(), strict=False))
    with ExitStack() as stack:
        nodes = [
            coord.Node(name, bind=peers[name], peers=peers, data_dir=tmp_path / name, registry=registry)
            for name in peers
        ]
        for node in nodes:
            stack.callback(node.stop)
            node.start()
        stack.enter_context(coord.connect(peers["a"], name="client", registry=registry, timeout=MAX_WAIT))
        agreed(registry, 3)
        nodes[0].stop()
        until(lambda: "b" not in reported(registry), "the member without a leader reports no group")
        nodes[1].stop()
        until(lambda: not reported(registry), "the client without a member reports no group")


@pytest.mark.posix
def test_a_copy_of_a_postgresql_database_differs_from_its_original(postgres):  # noqa: F811
    def group_id(database):
        registry, url = CollectorRegistry(), f"postgresql://app@127.0.0.1:{postgres.port}/{database}"
        with ExitStack() as stack:
            for name in "ab":
                client = stack.enter_context(coord.connect(url, name=name, registry=registry, timeout=MAX_WAIT))
                client.config.put("key", name, timeout=MAX_WAIT)
            return agreed(registry, 2)

    postgres.ask("CREATE DATABASE production OWNER app")
    original = group_id("production")
    postgres.ask("CREATE DATABASE staging OWNER app TEMPLATE production")
    assert group_id("production") == original
    assert group_id("staging") != original
