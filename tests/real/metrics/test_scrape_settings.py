"""The alerts and the dashboard in a real Prometheus whose targets have their own labels, as on Kubernetes."""

import io
from contextlib import ExitStack, redirect_stdout

import pytest
from prometheus_client import CollectorRegistry, Gauge, start_http_server

import coord
from coord.cli.main import main
from coord.metrics.alerts import render
from real.metrics.dashboard_queries import QUERIES, interpolate
from real.metrics.prometheus import PROGRAM, Prometheus
from support.command_line import output
from support.pages import inline
from support.ports import free_addresses, free_port
from support.waiting import until

pytestmark = pytest.mark.skipif(PROGRAM is None, reason="needs Debian's package prometheus")

LABELS = ("group", "node", "name", "role", "kind")


def serve(registry, stack):
    server, thread = start_http_server(0, "127.0.0.1", registry)
    stack.callback(thread.join)
    stack.callback(server.server_close)
    stack.callback(server.shutdown)
    return f"127.0.0.1:{server.server_port}"


def printed_job(target):
    """Return the job of `coord monitoring scrape-config`, with every conflicting label on its target."""
    with redirect_stdout(io.StringIO()) as printed:
        assert main(["monitoring", "scrape-config", target]) == 0
    labels = dict.fromkeys(LABELS, "theirs") | {"namespace": "printed"}
    return printed.getvalue().replace("10s", "1s") + f"        labels: {labels}\n"


def plain_job(target, namespace, **labels):
    job = {
        "job_name": namespace,
        "static_configs": [{"targets": [target], "labels": {"namespace": namespace, **labels}}],
    }
    return f"  - {job}\n"


@pytest.fixture(scope="module")
def prometheus(tmp_path_factory):
    """Scrape a group of three members once for each configuration. Each configuration has its own namespace."""
    directory = tmp_path_factory.mktemp("scraped")
    registry = CollectorRegistry()
    peers = dict(zip("abc", free_addresses(), strict=False))
    with ExitStack() as stack:
        for name, bind in peers.items():
            node = coord.Node(name=name, bind=bind, peers=peers, data_dir=directory / name, registry=registry)
            stack.callback(node.stop)
            node.start()
        stack.enter_context(node.lock("stock"))
        target = serve(registry, stack)
        jobs = printed_job(target) + "".join(plain_job(target, label, **{label: "theirs"}) for label in LABELS)

        later_release = CollectorRegistry()
        problems = Gauge("coord_problem", "Problems.", ["group", "node", "kind"], registry=later_release)
        for kind in ("new kind", "paused", "member down"):
            problems.labels("coord", "a", kind).set(1)
        jobs += plain_job(serve(later_release, stack), "later")

        prometheus = stack.enter_context(Prometheus(directory, [], render(faster=100), scrape_configs=jobs))
        until(lambda: prometheus.query("min(sum_over_time(up[1h])) > 2"), "each target is scraped", interval=0.2)
        yield prometheus


def firing(prometheus, alert, label):
    found = prometheus.query(f'ALERTS{{alertname="{alert}",alertstate="firing"}}')
    return {(series["metric"].get("namespace"), series["metric"][label]) for series in found}


def test_overwritten_labels_are_reported_and_the_printed_configuration_has_none(prometheus):
    expected = {(label, label) for label in LABELS}
    until(lambda: firing(prometheus, "CoordLabelOverwritten", "label") == expected, "the alerts fire", interval=0.2)
    kept = 'coord_named_lock_holders{namespace="printed",group="coord",node="c",name="stock"}'
    until(lambda: prometheus.query(kept), "the printed configuration keeps the labels", interval=0.2)


def test_a_new_kind_of_problem_is_alerted_in_its_namespace(prometheus):
    def kinds():
        return {kind for namespace, kind in firing(prometheus, "CoordProblem", "kind") if namespace == "later"}

    assert until(kinds, "the alert fires", interval=0.2) == {"new kind"}


@pytest.mark.parametrize(
    ("title", "namespace", "expected"),
    [
        ("Problems", "printed", {"": "0"}),
        ("Problems", "later", {"new kind": "1", "member down": "1"}),
        ("Notices", "later", {"paused": "1"}),
    ],
)
def test_the_dashboard_shows_the_problems_of_a_namespace(prometheus, title, namespace, expected):
    query = interpolate(QUERIES[title, "{{group}} {{kind}}"], namespace=[namespace])

    def shown():
        return {series["metric"].get("kind", ""): series["value"][1] for series in prometheus.query(query)}

    until(lambda: shown() == expected, f"the panel shows {expected}", interval=0.2)


@pytest.mark.slow
def test_the_guides_command_scrapes_an_application(harness, monkeypatch):
    target = f"127.0.0.1:{free_port()}"
    variable, _, value = inline("prometheus", "COORD_METRICS=").partition("=")
    monkeypatch.setenv(variable, value.replace("0.0.0.0:9464", target))
    jobs = output(*inline("prometheus", "coord monitoring scrape-config").replace("HOST:PORT", target).split()[1:])
    with (
        coord.from_env(data_dir=harness.directory / "shared", registry=CollectorRegistry()) as here,
        here.lock("stock"),
        Prometheus(harness.directory, [], render(), scrape_configs=jobs) as prometheus,
    ):
        until(lambda: prometheus.query('coord_named_lock_holders{name="stock"} == 1'), "a scrape", interval=0.2)
