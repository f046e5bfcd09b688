"""The metrics of `coord.open` cover all workers of a machine, whichever of them is scraped."""

import tempfile
import threading
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from urllib.request import urlopen

import pytest

from real.conformance.holds import in_thread
from real.metrics.host import MEMBER_UP, ScrapedProcess, new_host, work_done
from support.exposition import WRITES, Page, above, await_values
from support.member_processes import MemberGone
from support.ports import free_port
from support.server import Server, run
from support.server_options import UVICORN_OPTIONS
from support.waiting import MAX_WAIT, until


def test_the_port_and_every_registry_show_all_workers():
    port = free_port()

    def scrape_port():
        with urlopen(f"http://127.0.0.1:{port}/metrics", timeout=MAX_WAIT) as response:
            return Page(response.read().decode())

    with new_host(metrics=port) as host:
        workers = host.start(3)
        scrapes = [scrape_port, *(worker.scrape for worker in workers)]
        for worker in workers:
            worker.call("put", key=worker.name, value=1)
        for scrape in scrapes:
            await_values(scrape, MEMBER_UP | {WRITES: 3, "coord_config_keys": 3})
        for rounds, worker in enumerate(workers, start=1):
            worker.call("work", rounds=rounds)
        last_success = {"coord_job_last_success_timestamp_seconds{name=report}": above(0)}
        pages = [await_values(scrape, MEMBER_UP | work_done(6) | last_success) for scrape in scrapes]
        assert all(page.keys() == pages[0].keys() and page.nodes == {"a"} for page in pages)


@pytest.mark.slow
@pytest.mark.skipif(find_spec("uvicorn") is None, reason="uvicorn is not installed")
def test_every_uvicorn_worker_serves_the_metrics_of_all_workers():
    command = ("uvicorn", "real.metrics.asgi:application", "--uds", "{socket}", "--workers", "4", *UVICORN_OPTIONS)
    with tempfile.TemporaryDirectory(prefix="coord") as directory, Server(Path(directory), *command) as server:
        workers, requests = server.ask_all(4)
        expected = {"coord_named_lock_hold_seconds_count{name=one at a time}": requests}
        await_values(lambda: Page(server.get("/metrics")["page"]), MEMBER_UP | expected)

        def all_were_scraped():
            # Concurrent requests, so that one worker cannot serve them all.
            for request in [in_thread(server.get, "/metrics") for _ in range(8)]:
                response = request.result(MAX_WAIT)
                assert Page(response["page"]).items() >= expected.items()
                workers.discard(response["pid"])
            return not workers

        until(all_were_scraped, "a scrape of each worker")
        server.stop()
        assert "Traceback" not in server.log()


@pytest.mark.slow
@pytest.mark.skipif(find_spec("celery") is None, reason="celery is not installed")
def test_celery_workers_that_exit_after_each_task_lose_no_counts():
    command = ("celery", "-A", "real.metrics.celery_app", "worker", "--concurrency=2", "--max-tasks-per-child=1")
    with new_host(name=None) as host, Server(host.directory, *command, "--without-mingle"):
        (observer,) = host.start()
        run("-m", "real.metrics.celery_app", DATA=str(host.data))
        await_values(observer.scrape, work_done(4))


def test_a_forked_child_shows_the_host_and_adds_only_its_own_activity():
    with new_host(on_fork="attach") as host:
        (parent,) = host.start()
        parent.call("work", rounds=3)
        parent.call("take", lock="kept")
        expected = MEMBER_UP | work_done(3) | {"coord_named_lock_holders{name=kept}": 1, "coord_locks_held": 1}
        await_values(lambda: Page(*parent.call("in_children", count=1, method="scrape")), expected)
        parent.call("in_children", count=1, method="work", rounds=2)
        await_values(parent.scrape, expected | work_done(5))


@pytest.mark.parametrize("stop", [True, False], ids=["stop", "exit"])
def test_a_worker_that_ends_right_after_its_work_loses_no_counts(stop):
    with new_host() as host:
        # The first worker runs the member, and ends last.
        for worker in reversed(host.start() + host.start()):
            with pytest.raises(MemberGone):
                worker.call("work_and_exit", rounds=2, stop=stop)
            assert worker.orphan() == 0
        await_values(host.start()[0].scrape, MEMBER_UP | work_done(4))


def scrape_in_rotation(host, done):
    """Scrape one worker after the other until `done` is set, and check each page against the previous one."""
    previous = Page("")
    while not done.wait(0.03):
        for worker in host.alive:
            with suppress(MemberGone):
                page = worker.scrape()
                assert page.decreases(previous) == {}
                previous = page
    return previous


@pytest.mark.parametrize(
    "settings",
    [
        {},
        pytest.param({"mode": "process"}, marks=pytest.mark.slow),
        pytest.param({"gevent": True}, marks=pytest.mark.slow),
    ],
    ids=["thread", "process", "gevent"],
)
def test_counters_never_decrease_while_workers_are_replaced_and_the_member_moves(settings):
    if "gevent" in settings and find_spec("gevent") is None:
        pytest.skip("gevent is not installed")
    runs, started = "coord_job_runs_total{name=report,result=succeeded}", "coord_start_timestamp_seconds"

    def replace(victim, end):
        before, moves = await_values(victim.scrape, MEMBER_UP), victim is host.member()
        end(victim)
        (worker,) = host.start()
        worker.call("work_forever")
        member_start = above(before[started]) if moves else above(0)
        await_values(worker.scrape, {runs: above(before.get(runs, 0)), started: member_start})

    with new_host(**settings) as host:
        for worker in host.start(2):
            worker.call("work_forever")
        done = threading.Event()
        scraping = in_thread(scrape_in_rotation, host, done)
        try:
            replace(host.member(), ScrapedProcess.kill)
            replace(host.others()[0], ScrapedProcess.kill)
            replace(host.member(), ScrapedProcess.orphan)
        finally:
            done.set()
        assert scraping.result(MAX_WAIT)[runs] > 0


@pytest.mark.parametrize("workers", [40, pytest.param(200, marks=pytest.mark.slow)])
def test_short_lived_workers_leave_few_files(workers):
    with new_host(on_fork="attach") as host:
        (parent,) = host.start()
        for _ in range(workers // 4):
            parent.call("in_children", count=4, method="hold_each", names=["orders"])
        await_values(parent.scrape, {"coord_named_lock_hold_seconds_count{name=orders}": workers})
        # Four children at a time, the parent, the member, and the table of names.
        assert 0 < len(host.files()) <= 7


@pytest.mark.slow
def test_ten_thousand_lock_names_add_at_most_500_series():
    with new_host() as host:
        workers = host.start(4)
        before = await_values(workers[0].scrape, MEMBER_UP)
        for batch in range(10):
            names = [[f"{worker.name}/{batch}/{number}" for number in range(250)] for worker in workers]
            for call in [worker.ask("hold_each", names=own) for worker, own in zip(workers, names, strict=True)]:
                call.result(MAX_WAIT)
        pages = [await_values(worker.scrape, {"coord_lock_hold_seconds_count": 10_000}) for worker in workers]
        assert len({series for page in pages for series in page} - before.keys()) <= 500
        for page in pages:
            for family in ("coord_named_lock_wait_seconds_count", "coord_named_lock_hold_seconds_count"):
                assert (len(page.by_name(family)), sum(page.by_name(family).values())) == (51, 10_000)


def test_an_idle_worker_writes_no_file():
    iterations = "coord_loop_turns_total"

    def versions():
        return {path.name: path.stat().st_mtime_ns for path in host.files()}

    def only_the_member_writes():
        before = versions()
        for _ in range(2):
            await_values(worker.scrape, {iterations: above(worker.scrape()[iterations])})
        return len(versions().items() - before.items()) == 1

    with new_host() as host:
        for worker in host.start(2):
            worker.call("work", rounds=1)
        await_values(worker.scrape, MEMBER_UP | work_done(2))
        until(only_the_member_writes, "two reports of the member without a write by a worker")


def test_without_a_registry_and_a_port_there_are_no_files_or_threads():
    with new_host(registry=None) as host:
        for worker in host.start(2):
            worker.call("work", rounds=1)
            assert worker.scrape() == {}
            assert [name for name in worker.call("threads") if "metrics" in name] == []
        for worker in host.alive:
            worker.orphan()
        assert host.files() == []
