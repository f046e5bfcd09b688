"""Runs the recipes of docs/guides/leader-recipes.md as printed, each through a change of leader."""

import asyncio
import threading
from functools import partial
from queue import Queue
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import coord
import coord.aio
from coord.testing import Group
from support.node_group import STEADY, campaign_now
from support.pages import blocks, read
from support.waiting import MAX_WAIT, until

#: test_guide_effects.py runs the earlier recipes, which need several processes.
*_, TASKS, CHECKPOINT, REQUESTS = blocks(read("leader-recipes"))


@pytest.fixture
def group():
    with Group(options=STEADY) as group:
        campaign_now(group["a"])
        yield group


def run_recipe(recipe, here, **functions):
    """Run a recipe with the application's functions, and return its variables."""
    variables = {"here": here, **functions}
    exec(compile(recipe, "docs/guides/leader-recipes.md", "exec"), variables)
    return SimpleNamespace(**variables)


class Work:
    """An application's function, whose calls block until the test finishes them."""

    def __init__(self):
        self._arguments = Queue()
        self._results = Queue()

    def __call__(self, argument):
        self._arguments.put(argument)
        result = self._results.get(timeout=MAX_WAIT)
        if isinstance(result, Exception):
            raise result
        return result

    def started(self):
        """Wait for the next call, and return its argument."""
        return self._arguments.get(timeout=MAX_WAIT)

    def finish(self, result=None):
        self._results.put(result)


def resign_during(work, election, result=None):
    """Resign, and finish the running call only after the leader has been asked to stop."""
    resigning = threading.Thread(target=election.resign)
    resigning.start()
    until(lambda: not election.is_leader, "the leader steps down")
    work.finish(result)
    resigning.join()


@pytest.mark.parametrize("cause", ["resignation", "shutdown", "failure", "resignation after a failure"])
def test_tasks_end_before_the_successor_starts(group, cause):
    events = []

    async def happened(*expected):
        await asyncio.to_thread(until, lambda: set(expected) <= set(events), str(expected))

    async def main():
        fail = asyncio.Event()
        finish_cleanup = asyncio.Event()

        async def old_bot(name):
            events.append(f"{name} started")
            if name == "chat":
                await fail.wait()
                raise RuntimeError("disconnected")
            try:
                await asyncio.Event().wait()
            finally:
                events.append("cleanup started")
                await finish_cleanup.wait()
                events.append("cleanup ended")

        async def new_bot(name):
            events.append(f"{name} moved")

        first, second = map(coord.aio.Coordinator, group.followers(MAX_WAIT))
        async with first, second:
            old = run_recipe(TASKS, first, run_bot=old_bot)
            await happened("chat started", "mail started")
            new = run_recipe(TASKS, second, run_bot=new_bot)
            calls = []
            if "failure" in cause:
                fail.set()
                await happened("cleanup started")
            if cause != "failure":
                calls.append(asyncio.create_task(first.stop() if cause == "shutdown" else old.bots.resign()))
            await happened("cleanup started")
            await asyncio.sleep(0.2)  # gives the successor a chance to start too early
            finish_cleanup.set()
            await happened("chat moved", "mail moved")
            await asyncio.gather(*calls)
            await new.bots.close()

    asyncio.run(main())
    assert events[2:] == ["cleanup started", "cleanup ended", "chat moved", "mail moved"]


def test_each_leader_loads_the_last_checkpoint(group):
    first, second = group.followers(MAX_WAIT)

    def lagging_get(key, default, *, max_age=None):
        # A member has normally caught up when it is elected, so simulate the lag that its local copy may have.
        return second.config.get(key, default) if max_age is None else default

    lagging = Mock(election=second.election, config=Mock(wraps=second.config, get=lagging_get))
    work = Work()
    old = run_recipe(CHECKPOINT, first, export_batch=work)
    assert work.started() == 0
    new = run_recipe(CHECKPOINT, lagging, export_batch=work)
    resign_during(work, old.exports, 10)
    assert work.started() == 10
    old.exports.volunteer()
    resign_during(work, new.exports, 20)
    assert work.started() == 20
    resign_during(work, old.exports, 30)


def test_a_former_leader_cannot_overwrite_the_checkpoint(group):
    first, second = group.followers(MAX_WAIT)
    committing = threading.Event()

    def transaction():
        change = first.config.transaction()
        put = change.put
        change.put = lambda *arguments: (put(*arguments), committing.set())
        return change

    # Without a lock-delay, the successor starts while the former leader's lease still appears valid.
    observed = Mock(
        election=partial(first.election, lock_delay=0), config=Mock(wraps=first.config, transaction=transaction)
    )
    old_work = Work()
    new_work = Work()
    old = run_recipe(CHECKPOINT, observed, export_batch=old_work)
    assert old_work.started() == 0
    new = run_recipe(CHECKPOINT, second, export_batch=new_work)
    group.partition([first])
    group.lose_lock_now(first, MAX_WAIT)
    assert new_work.started() == 0, "the unsaved batch is repeated"
    resign_during(new_work, new.exports, 20)

    assert old.exports.is_leader, "the former leader has not noticed its loss"
    old_work.finish(10)
    assert committing.wait(MAX_WAIT)
    group.heal()
    assert old_work.started() == 20, "elected again, the former leader loads its successor's checkpoint"
    assert second.config.get("exports/position", linearizable=True) == 20
    resign_during(old_work, old.exports, 30)


def await_no_request(node):
    until(lambda: node.config.entry("scanner/requested", linearizable=True) is None, "the request is deleted")


def test_requests_without_a_leader_and_during_the_work_are_served(group):
    first, second = group.followers(MAX_WAIT)
    work = Work()
    old = run_recipe(REQUESTS, first, rescan=work)
    until(lambda: old.scanner.is_leader, "a leader")
    assert old.scanner.resign()
    old.request_rescan()

    new = run_recipe(REQUESTS, second, rescan=work)
    work.started()
    old.request_rescan()
    old.request_rescan()
    work.finish()
    work.started()
    work.finish()
    await_no_request(first)

    old.request_rescan()  # the leader is idle this time
    work.started()
    resign_during(work, new.scanner)


@pytest.mark.parametrize("cause", ["resignation", "failure"])
def test_the_successor_serves_an_unfinished_request(group, cause):
    first, second = group.followers(MAX_WAIT)
    old_work = Work()
    new_work = Work()
    old = run_recipe(REQUESTS, first, rescan=old_work)
    old.request_rescan()
    stopping = old_work.started()
    new = run_recipe(REQUESTS, second, rescan=new_work)
    if cause == "failure":
        old_work.finish(OSError("the directory is not mounted"))
    else:
        resigning = threading.Thread(target=old.scanner.resign)
        resigning.start()
        assert stopping.wait(MAX_WAIT)
        old_work.finish()
        resigning.join()
    new_work.started()
    new_work.finish()
    await_no_request(first)
    new.scanner.close()
