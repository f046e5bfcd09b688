"""An event loop that does not run while it has a leader or shard function is a problem, and causes no failover."""

import asyncio
import threading
import time

import pytest

import coord.aio
from coord._coordinator.health import Health
from coord._extensions.dashboard import job_cache
from coord._features.elections import work_failures
from coord._logs import logs
from coord._records import work_failure
from coord.aio import blocked_loops
from support.waiting import MAX_WAIT, until

COVERS = (Health,)


@pytest.fixture(autouse=True)
def one_write_at_a_time(monkeypatch):
    """Keep writes from conflicting. The real interval between them exceeds their timeout, unlike the test's."""
    writing = threading.Lock()

    def record(*arguments, **keywords):
        if writing.acquire(blocking=False):
            try:
                work_failures.record_blocked(*arguments, **keywords)
            finally:
                writing.release()

    monkeypatch.setattr(blocked_loops, "record_blocked", record)


@pytest.mark.not_on("aio")  # the test has its own event loop
@pytest.mark.parametrize("form", ["on_elected", "run", "shards"])
def test_the_problem_is_listed_until_the_event_loop_resumes(here, prefix, form, monkeypatch, caplog):
    monkeypatch.setattr(blocked_loops, "_CHECK_SECONDS", 0.05)
    monkeypatch.setattr(work_failure, "_PROBATION_SECONDS_MIN", 1.0)
    monkeypatch.setattr(work_failures, "_WRITE_SECONDS", MAX_WAIT)
    name = prefix.rstrip("/")
    terms, released, finished = [], threading.Event(), threading.Event()

    def blocking_request():
        released.wait(2 * MAX_WAIT)

    async def work(leadership):
        terms.append(leadership)
        await asyncio.Future()

    async def main():
        handle = coord.aio.Coordinator(here)
        owner = handle.shards(name, count=1) if form == "shards" else handle.election(name)
        async with asyncio.TaskGroup() as tasks:
            if form == "shards":
                owner.on_assigned(work)
            elif form == "run":
                tasks.create_task(owner.run(work))
            else:
                owner.on_elected(work)
                owner.volunteer()
            while not terms and not finished.is_set():
                await asyncio.sleep(0.01)
            blocking_request()
            await asyncio.to_thread(finished.wait)
            await owner.close()

    def problems():
        return [text for text in map(str, here.health().problems()) if f"'{name}'" in text and "event loop" in text]

    thread = threading.Thread(target=asyncio.run, args=[main()])
    started_at = time.time()
    thread.start()
    try:
        # On a busy machine, a write and a read can outlast the short probation, so the reader's clock is stopped.
        with monkeypatch.context() as patch:
            patch.setattr(job_cache, "timestamp", lambda: started_at)
            assert "Its work cannot continue" in until(problems, "the problem")[0]
        logs.flush(MAX_WAIT)
        until(lambda: "blocking_request" in caplog.text, "the stack")
        released.set()
        until(lambda: not problems(), "the recovery")
        assert len(terms) == 1 and not terms[0].stopping.is_set()
    finally:
        released.set()
        finished.set()
        thread.join(MAX_WAIT)
