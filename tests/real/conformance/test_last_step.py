"""With `cancel_after`, an async leader or shard function finishes its step before it is cancelled."""

import asyncio
import itertools
import threading
from contextlib import suppress
from functools import partial

import pytest

import coord
import coord.aio
import coord.contrib.asgi
import coord.testing
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._features.elections.transfers.listing import list_elections
from coord._features.elections.transfers.operation import transfer
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until

COVERS = (coord.Leadership, coord.Shard)
FORMS = ["on_leader", "on_elected", "run", "lead", "leader_only", "shards"]
#: For tests that leave a lock-delay behind, which would hold up the later tests of `on_leader`.
NAMED_FORMS = [pytest.param(form, marks=[pytest.mark.slow] if form == "shards" else []) for form in FORMS[1:]]
_numbers = itertools.count()
#: Longer than any test waits, so a cancellation must have another cause.
LONG = 10 * MAX_WAIT


class Work:
    """A leader function whose step lasts until the test sets `may_finish`."""

    def __init__(self, sync, form, cancel_after, before_step=None):
        self.here = coord.aio.Coordinator(sync)
        self.name = "leader" if form == "on_leader" else f"last-step-{next(_numbers)}"
        self.started, self.signalled, self.may_finish, self.ended = (asyncio.Event() for _ in range(4))
        self.outcome = None
        self.task = None
        self.resign = None
        self._before_step = before_step
        self._declare(form, cancel_after)

    def _declare(self, form, cancel_after):
        here = self.here
        if form == "on_leader":
            assert here.on_leader(cancel_after=cancel_after)(self.work) == self.work
        elif form == "shards":
            shards = here.shards(self.name, count=1, cancel_after=cancel_after)
            shards.on_assigned(self.work)
            self.resign = shards.close
        else:
            election = here.election(self.name, cancel_after=0 if form == "leader_only" else cancel_after)
            self.resign = election.resign
            if form == "on_elected":
                election.on_elected(self.work)
                election.volunteer()
            elif form == "leader_only":
                election.volunteer()
                self.task = asyncio.create_task(self._call(cancel_after))
            else:
                self.task = asyncio.create_task(election.run(self.work) if form == "run" else self._lead(election))

    async def _lead(self, election):
        async with election.lead() as leadership:
            return await self.work(leadership)

    async def _call(self, cancel_after):
        call = self.here.leader_only(self.name, cancel_after=cancel_after)(self.work)
        while (result := await call()) is None:
            await asyncio.sleep(0.01)
        return result

    async def work(self, leadership):
        if self.started.is_set():
            await leadership.wait_stopping()  # a later term
            return None
        self.leadership = leadership
        self.started.set()
        try:
            if self._before_step:
                await self._before_step(self)
            assert await leadership.wait_stopping()
            self.signalled.set()
            await self.may_finish.wait()
            async with self.here.config.transaction() as change:
                change.require(leadership)
                change.put("step", "finished")
            self.outcome = "finished"
        except asyncio.CancelledError:
            self.outcome = "cancelled"
            raise
        finally:
            self.ended.set()
        return "result" if self.task else None

    async def close(self):
        await self.here.stop(MAX_WAIT)
        if self.task:
            self.task.cancel()
            with suppress(asyncio.CancelledError, coord.CoordError):
                await self.task


def run(main):
    asyncio.run(asyncio.wait_for(main(), 2 * MAX_WAIT))


def transfer_to(other, name):
    caller = caller_of(other)
    lookup = partial(list_elections, caller, timeout=MAX_WAIT)
    until(lambda: len(lookup(name)[0]["candidates"]) > 0, "a second candidate")
    return transfer(CoordinatorStore(caller), lookup, name, None, MAX_WAIT).transferred


def endings():
    for form in FORMS:
        for ending in ["stop", "resignation", "transfer"]:
            if (form, ending) not in {("on_leader", "resignation"), ("lead", "transfer"), ("shards", "transfer")}:
                yield pytest.param(form, ending)


def finish_step(leader, other, form, ending):
    async def main():
        work = Work(leader, form, LONG)
        await work.started.wait()
        seen = []
        if form == "shards":
            rival = other.shards(work.name, count=1)
            start = partial(
                rival.on_assigned, lambda shard: seen.append(other.config.get("step")) or shard.stopping.wait()
            )
        else:
            rival = other.election(work.name)
            rival.on_elected(lambda: (yield seen.append(other.config.get("step"))))
            start = rival.volunteer
        if form != "shards":
            start()
        if ending == "transfer":
            end = asyncio.create_task(asyncio.to_thread(transfer_to, other, work.name))
        else:
            end = asyncio.create_task(work.here.stop(MAX_WAIT) if ending == "stop" else work.resign())
        await work.signalled.wait()
        if form == "shards":
            start()  # any earlier, and the item might have moved by itself
        await work.here.config.put("other", 1)  # leaves time for a wrong cancellation or release
        assert work.leadership.held() and not end.done()
        work.may_finish.set()
        assert await end is not False
        assert work.outcome == "finished"
        await asyncio.to_thread(until, lambda: seen, "the successor")
        assert seen == ["finished"]
        if (form, ending) == ("run", "transfer"):
            assert not work.task.done()  # it campaigns again
        elif work.task:
            assert await work.task == "result"
        await work.close()
        await asyncio.to_thread(rival.close)

    run(main)


@pytest.mark.only_on("aio")
@pytest.mark.parametrize(("form", "ending"), list(endings()))
def test_the_step_finishes_before_the_leadership_passes_on(connect, other, form, ending):
    finish_step(connect("first"), other, form, ending)


@pytest.mark.smoke
@pytest.mark.only_on("aio")
def test_every_backend_waits_for_the_step(connect, other):
    finish_step(connect("first"), other, "on_leader", "stop")


def test_the_test_kit_waits_for_the_step():
    with coord.testing.Group(options=STEADY) as group:
        finish_step(group["a"], group["b"], "on_elected", "resignation")


def test_an_asgi_shutdown_waits_for_the_step(tmp_path):
    async def app(scope, receive, send):
        for answer in ("lifespan.startup.complete", "lifespan.shutdown.complete"):
            await receive()
            await send({"type": answer})

    async def main():
        work = Work(coord.from_env(data_dir=tmp_path, options=STEADY, registry=None, serve=True), "on_leader", LONG)
        received, sent = asyncio.Queue(), asyncio.Queue()
        middleware = coord.contrib.asgi.Middleware(app, here=work.here)
        lifespan = asyncio.create_task(middleware({"type": "lifespan"}, received.get, sent.put))
        received.put_nowait({"type": "lifespan.startup"})
        await work.started.wait()
        received.put_nowait({"type": "lifespan.shutdown"})
        await work.signalled.wait()
        await work.here.config.put("other", 1)  # leaves time for a wrong cancellation
        work.may_finish.set()
        await lifespan
        assert work.outcome == "finished"

    run(main)


@pytest.mark.only_on("aio")
@pytest.mark.parametrize("form", FORMS)
def test_a_step_that_takes_too_long_is_cancelled(connect, form):
    async def main():
        work = Work(leader, form, 0.05)
        await work.started.wait()
        await work.here.stop(MAX_WAIT)
        assert work.outcome == "cancelled"
        if form == "run":
            assert await work.task is None
        elif work.task:
            with pytest.raises(coord.LeadershipLost, match=r"within cancel_after|resigned while"):
                await work.task

    leader = connect("first")
    run(main)


@pytest.mark.only_on("aio")
@pytest.mark.parametrize("form", NAMED_FORMS)
def test_the_end_of_the_grace_period_cancels_the_step(connect, expire, form):
    async def main():
        work = Work(leader, form, LONG)
        await work.started.wait()
        session = leader.session.id
        await work.here.stop(0.05)
        await work.ended.wait()
        assert work.outcome == "cancelled"
        expire(session)  # the stop has left it open
        await work.close()

    leader = connect("first")
    run(main)


@pytest.mark.only_on("aio")
@pytest.mark.parametrize("form", NAMED_FORMS)
@pytest.mark.parametrize("moment", ["before the step", "during the step"])
def test_a_loss_cancels_immediately(connect, lose_session, form, moment):
    async def main():
        work = Work(leader, form, LONG)
        await work.started.wait()
        if moment == "during the step":
            work.leadership.stopping.set()
            await work.signalled.wait()
        await asyncio.to_thread(lose_session, leader)
        await work.ended.wait()
        assert work.outcome == "cancelled"
        await work.close()

    leader = connect("first")
    run(main)


def test_a_lease_that_runs_out_during_a_resignation_cancels_immediately():
    async def main():
        work = Work(group["a"], "run", LONG)
        await work.started.wait()
        resignation = asyncio.create_task(work.resign())
        await work.signalled.wait()
        group.partition("a", ["b", "c"])
        await work.ended.wait()
        assert work.outcome == "cancelled"
        group.heal()
        await resignation
        await work.close()

    with coord.testing.Group() as group:
        run(main)


@pytest.mark.only_on("aio")
@pytest.mark.parametrize("form", ["on_elected", "run", "lead", "leader_only"])
def test_work_that_resigns_continues_its_step(connect, form):
    async def resign(work):
        assert await work.resign() is False
        work.may_finish.set()

    async def main():
        work = Work(leader, form, LONG, resign)
        await work.ended.wait()
        assert work.outcome == "finished"
        await work.close()

    leader = connect("first")
    run(main)


@pytest.mark.only_on("aio")
@pytest.mark.parametrize("form", ["run", "lead", "leader_only"])
def test_work_that_awaits_the_stop_is_cancelled_immediately(connect, form):
    async def main():
        work = Work(leader, form, LONG, lambda work: work.here.stop(LONG))
        await work.ended.wait()
        assert work.outcome == "cancelled"
        await work.close()

    leader = connect("first")
    run(main)


@pytest.mark.only_on("aio")
def test_waiting_for_the_signal_uses_no_thread(here):
    async def main():
        assert await leadership.wait_stopping(0) is False
        threads = set(threading.enumerate())
        waits = [asyncio.create_task(leadership.wait_stopping()) for _ in range(50)]
        assert await leadership.wait_stopping(0.01) is False
        assert len(set(threading.enumerate()) - threads) < 10  # the backend may start threads of its own
        waits.pop().cancel()
        leadership.stopping.set()
        assert await asyncio.gather(*waits, leadership.wait_stopping(0)) == [True] * 50
        assert leadership.stopping.listeners == listeners

    with here.target.sync.election("signal").lead() as leadership:
        listeners = leadership.stopping.listeners[:]
        run(main)


@pytest.mark.parametrize("value", [-1, float("nan"), True, "5"])
def test_an_invalid_time_is_refused(value):
    here = coord.aio.Node(registry=None)
    for declare in (
        here.on_leader,
        partial(here.election, "e"),
        partial(here.leader_only, "e"),
        partial(here.shards, "s", count=1),
    ):
        with pytest.raises(coord.ConfigurationError, match="cancel_after"):
            declare(cancel_after=value)
