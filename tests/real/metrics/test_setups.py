"""For each backend and way of exposing metrics, either Prometheus gives the right answers or coord logs a warning.

Whichever worker it scrapes, Prometheus must report one leader, the exact number of lock acquisitions, a hung holder,
and no leader in an outage. CI runs three setups. `-m ""` runs all, and `-rP` prints the result of each check.

If a page shows only one of several workers, each worker must warn once, and only the answer about the outage must be
right. In the other setups, replacing the workers one by one must log no warning, except those that load can cause.
"""

import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from real.metrics.prometheus import PROGRAM
from real.metrics.setups import Deployment, Setup
from support.checkout import ROOT
from support.harness import Harness
from support.pages import without_load_warnings
from support.postgres_fixtures import postgres_template  # noqa: F401
from support.slow import slow
from support.waiting import MAX_WAIT, until

pytestmark = pytest.mark.skipif(PROGRAM is None, reason="needs Debian's package prometheus")

STORES = ("postgresql", "etcd")
SETUPS = [
    *(
        Setup(backend, exposure)
        for backend in ("one_machine", "three_hosts", "clients", *STORES)
        for exposure in ("port", "registry", "multiprocess")
    ),
    # The warning about the registry states that one target for each worker is a valid setup.
    *(Setup(store, "each_process") for store in STORES),
    # During a reload, a single worker briefly overlaps with its successor. That must not cause a warning.
    *(Setup(store, "registry", workers=1) for store in STORES),
]
DEFAULT = [Setup("one_machine", "port"), Setup("postgresql", "registry"), Setup("etcd", "multiprocess")]

LEADERS = 'sum(coord_election_is_leader{name="leader"})'
ELECTIONS = 'sum(coord_election_leader_changes_total{name="leader"})'
HAS_LEADER = 'max(coord_election_has_leader{name="leader"})'
HUNG_HOLDER = {
    'sum(coord_named_lock_holders{name="hung"})': 1,
    'sum(coord_named_lock_waiters{name="hung"})': 1,
    'count(ALERTS{alertname="CoordLockHeldTooLong",alertstate="firing",name="hung"})': 1,
}
#: coord logs some warnings about metrics only once their cause has lasted for 15 s. Only slow tests wait for them.
LATE_WARNING_SECONDS = 17
#: If load makes two workers overlap for this long, coord may warn as if both were permanent.
RELOAD_SECONDS = 10
#: Under load, the hung holder may last long enough to be logged, and a request to PostgreSQL may time out.
LOAD_WARNING = re.compile(r"problem.*lock wait|cannot use PostgreSQL|PostgreSQL is available again")


def shows_one_of_several_workers(setup):
    return not setup.has_data_directory and setup.exposure in ("registry", "each_process") and setup.workers > 1


def answer(deployment, query, scraped):
    """Return the value of `query` as of a successful scrape. A missing series counts as 0."""
    guarded = f"({query} or vector(0)) and ({scraped})"
    return float(until(lambda: deployment.prometheus.query(guarded), "a scrape", interval=0.2)[0]["value"][1])


def check(deployment, truths, *, warned=False):
    """Wait until every worker's page gives the right answers. If the workers have warned, only print the answers.

    truths: for the name of each check, its queries and their expected values.
    """
    wrong = {}
    for scraped in deployment.routes():
        deadline = time.monotonic() + (0 if warned or wrong else MAX_WAIT)
        for name, queries in truths.items():
            for query, right in queries.items():
                while (value := answer(deployment, query, scraped)) != right and time.monotonic() < deadline:
                    time.sleep(0.2)
                if value != right:
                    verdict = "warned" if warned else "FALSE"
                    wrong.setdefault(name, f"{verdict}: {query} is {value:g} instead of {right}")
    print("".join(f"{deployment.setup}, {name}: {wrong.get(name, 'right')}\n" for name in truths), end="")
    assert warned or not wrong, (wrong, deployment.log_lines())


def acquire(deployment, name):
    """Acquire a lock in every worker, and return the query for the count with its right value."""
    total = 0
    # The counts differ, so that counting one worker twice cannot compensate for omitting another.
    for count, worker in enumerate(deployment.workers, 2):
        for _ in range(count):
            worker.request(f"acquire/{name}")
        total += count
    return {f'sum(coord_named_lock_wait_seconds_count{{name="{name}"}})': total}


def is_registry_warning(line):
    return "COORD_METRICS" in line and "PROMETHEUS_MULTIPROC_DIR" in line


def registry_warnings(worker):
    return list(filter(is_registry_warning, worker.program.errors.splitlines()))


def replace_workers(deployment, *, overlap):
    """Replace the workers one by one. overlap: start each successor first, and scrape it beside the old worker."""
    for host in deployment.hosts:
        for _ in range(deployment.setup.workers):
            if not overlap:
                host.workers.pop(0).program.wait()
            successor = host.add_worker()
            successor.wait_until_started()
            successor.request("acquire/ready")
            if deployment.setup.exposure != "port":
                for worker in host.workers:
                    worker.request("metrics")
            if overlap:
                host.workers.pop(0).program.wait()
            host.route_to(0)


def check_healthy_group(setup):
    with Harness() as harness:
        deployment = Deployment(harness, setup)
        counted = acquire(deployment, "counted")
        deployment.workers[0].request("hang")
        deployment.workers[-1].request("hang")
        truths = {"one leader": {LEADERS: 1, ELECTIONS: 1}, "exact count": counted, "hung holder": HUNG_HOLDER}

        if shows_one_of_several_workers(setup):
            for index, worker in enumerate(deployment.workers):
                deployment.hosts[0].route_to(index)
                until(lambda worker=worker: registry_warnings(worker), "the warning about the registry", interval=0.2)
            check(deployment, truths, warned=setup.exposure == "registry")
            assert [len(registry_warnings(worker)) for worker in deployment.workers] == [1] * setup.workers
            return

        check(deployment, truths)
        for step in ("release", "join"):
            for worker in deployment.workers:
                worker.request(step)
        started_at = time.monotonic()
        replace_workers(deployment, overlap=True)
        may_warn = setup.workers == 1 and time.monotonic() - started_at >= RELOAD_SECONDS
        replace_workers(deployment, overlap=False)
        replaced_at = time.monotonic()
        replaced = {LEADERS: 1, **acquire(deployment, "recounted"), **dict.fromkeys(HUNG_HOLDER, 0)}
        if setup.has_data_directory or setup.exposure == "multiprocess":
            replaced |= counted  # in the other setups, a worker's series end with its process
        check(deployment, {"after replacing the workers": replaced})
        if setup not in DEFAULT:
            time.sleep(max(0, replaced_at + LATE_WARNING_SECONDS - time.monotonic()))
        lines = deployment.log_lines()
        print(f"{setup}, warnings: {lines or 'none'}")
        unexplained = [line for line in lines if without_load_warnings(line) and not LOAD_WARNING.search(line)]
        assert not [line for line in unexplained if not (may_warn and is_registry_warning(line))]


def check_outage(setup):
    with Harness() as harness:
        # If load ends such a short lease early, the workers only elect another leader.
        deployment = Deployment(harness, setup, "session_ttl=4 election_timeout=[1,2]")
        # Without a leader before the outage, an empty page would pass.
        claim = HAS_LEADER if setup.has_data_directory or setup.backend == "postgresql" else LEADERS
        until(lambda: any(answer(deployment, claim, scraped) for scraped in deployment.routes()), "a leader")
        deployment.start_outage()
        if setup == Setup("one_machine", "port"):
            # The paused process has the port, so no scrape can succeed.
            query = f"max(up) == 0 unless {LEADERS} unless {HAS_LEADER}"
            until(lambda: deployment.prometheus.query(query), query, interval=0.2)
            print(f"{setup}, no leader in an outage: right, the target is down")
        else:
            check(deployment, {"no leader in an outage": {LEADERS: 0, HAS_LEADER: 0}})


@pytest.mark.parametrize(
    "setups",
    [DEFAULT, *slow(*([setup] for setup in SETUPS if setup not in DEFAULT))],
    ids=lambda setups: "+".join(map(str, setups)),
)
def test_each_answer_is_right_or_the_workers_have_warned(setups, request):
    if any(setup.backend == "postgresql" for setup in setups):
        request.getfixturevalue("postgres_template")
    # An outage needs its own group with short leases. All groups mostly wait for Prometheus, so they run together.
    with ThreadPoolExecutor(2 * len(setups)) as pool:
        runs = [pool.submit(part, setup) for setup in setups for part in (check_healthy_group, check_outage)]
    for run in runs:
        run.result()


def test_the_table_has_the_queries_of_the_guide():
    guide = (ROOT / "docs/guides/prometheus.md").read_text(encoding="utf-8")
    assert re.findall(r"promtool query instant \S+ '(.*)'", guide) == [LEADERS, ELECTIONS]
