"""Every panel of the Grafana dashboard shows what gunicorn's workers did, although processes were killed halfway.

`pytest -m slow -s tests/real/metrics/grafana` prints the expected and the measured values of each panel.
"""

import sys
import time
from functools import partial

import pytest

from real.metrics.grafana import scenario
from real.metrics.grafana.cluster import NODES, GunicornCluster
from real.metrics.grafana.comparison import Comparison, compare, table
from real.metrics.grafana.expected import Expected
from real.metrics.grafana.ledger import Ledger
from real.metrics.grafana.samples import Samples
from real.metrics.grafana.workload import Workload
from real.metrics.prometheus import PROGRAM, Prometheus
from support.harness import Harness

pytest.importorskip("gunicorn")
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(PROGRAM is None, reason="needs Debian's package prometheus"),
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has more than one loopback address"),
]


@pytest.fixture(params=[False, True], ids=["without-preload", "preload"])
def cluster(harness: Harness, request: pytest.FixtureRequest) -> GunicornCluster:
    return GunicornCluster(harness, preload=request.param)


@pytest.fixture
def samples(harness: Harness, cluster: GunicornCluster) -> Samples:
    return Samples(harness.enter_context(Prometheus(harness.directory, list(cluster.targets))), cluster.targets)


def test_every_panel_shows_the_known_numbers(cluster: GunicornCluster, samples: Samples) -> None:
    start, workload = time.time(), Workload(cluster)
    ledger = workload.ledger
    for node in NODES:
        cluster.start(node)
    samples.wait(samples.members_without_leader)  # rates count from the first scrape on

    scenario.work(cluster, workload)
    scenario.occupy_victims(cluster, workload)
    # A killed process loses the counts that it has not published yet, so wait for those.
    halfway, first_half = samples.wait(partial(samples.wrong_counters, ledger)), len(ledger.entries)
    scenario.kill(cluster, workload)
    scenario.abandon_lock(cluster, workload)
    scenario.work(cluster, workload)
    scenario.finish(cluster, workload)

    comparisons: list[Comparison] = []

    def wrong_numbers(at: float) -> list[str]:
        rate_interval = round(at - start)
        windows = {
            "__range": "24h",
            "__interval": f"{round(1000 * (at - halfway))}ms",
            "__rate_interval": f"{rate_interval}s",
        }
        second_half = Ledger(ledger.entries[first_half:])
        expected = Expected(cluster, samples, workload.state, ledger, second_half, at, rate_interval)
        comparisons[:] = compare(samples.prometheus, at, windows, expected.panels())
        return samples.wrong_counters(ledger, at) + [problem for one in comparisons for problem in one.problems()]

    samples.wait(wrong_numbers)
    checked = samples.check_no_counter_decreased()
    print(f"\ngunicorn {'with' if cluster.preload else 'without'} --preload\n\n{table(comparisons)}\n")
    print(f"No counter decreased in {checked:,} samples.")
