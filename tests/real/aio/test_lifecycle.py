"""An async handle that a module creates: its lazy start, a second lifespan, a fork, and the code that accepts it."""

import asyncio
import gc
import multiprocessing
import socket
import threading
from contextlib import contextmanager

import pytest

import coord
import coord.aio
from coord._backends.host import Host
from coord.contrib import systemd
from coord.metrics import http
from real.aio.support import one, run, soon
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until


async def session(here):
    assert (here.session.state, here.session.remaining(), here.config.age()) == ("SUSPENDED", 0, float("inf"))
    here.session.beat(MAX_WAIT)
    await here.wait_ready()


async def registrations(here):
    here.election("e").volunteer()
    here.session.on_change(lambda state: None)
    async with here.config.transaction() as change:
        change.put("k", 1, ephemeral=True)


async def lead(here):
    async with here.election("e").lead():
        pass


async def three_phase(here):
    with pytest.raises(coord.Unsupported):
        here.transaction(protocol="3pc", participants=["b", "c"])
    await here.status()


FIRST_USES = {
    **{use.__name__: use for use in (session, registrations, lead, three_phase)},
    "get": lambda here: here.config.get("k"),
    "put": lambda here: here.config.put("k", 1, ephemeral=True),
    "watch": lambda here: here.config.watch(callback=print, initial=False),
    "acquire": lambda here: here.lock("l").acquire(),
    "barrier": lambda here: here.barrier("b").wait(),
}


@contextmanager
def starts_off_this_thread():
    threads, start = [], Host.start

    def record(host, timeout):
        threads.append(threading.current_thread())
        start(host, timeout)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Host, "start", record)
        yield
    assert threads
    assert threading.current_thread() not in threads


def in_child(function) -> None:
    child = multiprocessing.get_context("fork").Process(target=function)
    child.start()
    child.join(3 * MAX_WAIT)
    child.kill()
    assert child.exitcode == 0


@pytest.mark.parametrize("use", FIRST_USES)
def test_first_use_of_a_lazy_handle_does_not_block_the_event_loop(use, tmp_path):
    here = coord.aio.open(data_dir=tmp_path, lazy=True, options=STEADY, registry=None)

    async def main():
        await FIRST_USES[use](here)
        await here.stop()

    with starts_off_this_thread():
        run(main())


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize("use", ["get", "put", "registrations"])
def test_first_use_in_a_forked_child_does_not_block_the_event_loop(use, tmp_path):
    here = coord.aio.open(data_dir=tmp_path, on_fork="attach", options=STEADY, registry=None)

    async def first_use():
        await FIRST_USES[use](here)
        await here.stop()

    def child():
        with starts_off_this_thread():
            run(first_use())

    async def before_the_fork():
        await here.start()
        await here.status()  # leaves an idle thread in the pool

    run(before_the_fork())
    try:
        in_child(child)
    finally:
        run(here.stop())


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_watches_continue_on_the_event_loop_of_a_forked_child(tmp_path):
    here = coord.aio.open(data_dir=tmp_path, on_fork="attach", options=STEADY, registry=None)
    seen, iterated = [], here.config.watch("k")

    async def callback(event):
        seen.append(event.value)

    async def before_the_fork():
        await here.start()
        await here.config.watch("k", callback=callback)
        await iterated

    async def child():
        reading = asyncio.ensure_future(anext(iterated))
        await soon(lambda: here.caller.loop)
        await here.config.put("k", 1)
        assert (await reading).value == 1
        await soon(lambda: seen == [1])
        await here.stop()

    run(before_the_fork())
    try:
        in_child(lambda: run(child()))
    finally:
        run(here.stop())


@pytest.mark.parametrize("lazy", [False, True])
def test_second_lifespan_on_a_new_event_loop(lazy, tmp_path):
    here = coord.aio.open(data_dir=tmp_path, lazy=lazy, options=STEADY, registry=None)
    led = []

    @here.on_leader
    async def lead(leadership):
        led.append(asyncio.get_running_loop())
        await asyncio.Event().wait()

    @here.locked("l")
    async def add():
        return await here.counter("c").add()

    @here.leader_only("other")
    async def leads():
        return True

    async def lifespan(number):
        loop = asyncio.get_running_loop()
        async with here:
            assert (await add(), await leads()) == (number, True)
            await soon(lambda: loop in led)
        with pytest.raises(coord.ClosedError):
            await here.config.keys()

    run(lifespan(1))
    run(lifespan(2))


def test_outermost_block_stops_the_coordinator():
    async def main():
        async with one() as here:
            async with here:
                pass
            assert not await here.wait(0)
        assert await here.wait(MAX_WAIT)

    run(main())


def test_ephemeral_key_keeps_an_unreferenced_client_running(tmp_path):
    address = f"ipc://{tmp_path}/a"

    async def main():
        client = await coord.aio.connect(address, options=STEADY).start()
        await client.config.put("k", 1, ephemeral=True)
        return client.caller.loop

    with coord.Node("a", bind=address, options=STEADY, registry=None):
        loop = asyncio.run(main())
        assert loop.keep_alive is not None
        gc.collect()
        assert loop.running
        loop.stop(MAX_WAIT)


def test_synchronous_code_accepts_an_async_coordinator(tmp_path, monkeypatch):
    async def main():
        async with one() as here:
            await here.wait_ready()
            coord.ConfigMap(here)["k"] = 1
            assert await coord.aio.Coordinator(here).config.get("k") == 1
            statuses = []
            http.wsgi(here)(
                {"PATH_INFO": "/readyz", "REQUEST_METHOD": "GET"}, lambda status, _: statuses.append(status)
            )
            assert statuses == ["200 OK"]
            systemd.notify(here)
            assert b"READY=1" in manager.recv(4096)

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "n"))
        manager.settimeout(MAX_WAIT)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "n"))
        run(main())


def test_celery_beat_starts_an_async_coordinator():
    celery = pytest.importorskip("celery")
    from coord.contrib.celery import LeaderScheduler

    app, here = celery.Celery("beat", set_as_current=False), coord.aio.Node(options=STEADY, registry=None)
    app.conf.coordinator = here
    scheduler = LeaderScheduler(app)
    try:
        until(here.sync.election("celery-beat/beat").leader)
    finally:
        scheduler.close()
        here.sync.stop()


def test_the_pool_threads_end_when_the_synchronous_coordinator_stops():
    def pool_threads():
        return {thread for thread in threading.enumerate() if thread.name.startswith("coord-aio")} - before

    before = set(threading.enumerate())
    with coord.Node(registry=None) as node:
        here = coord.aio.Coordinator(node)
        run(here.status())
        assert pool_threads()
    until(lambda: not pool_threads(), "the end of the threads")
    with pytest.raises(coord.ClosedError):
        run(here.status())
    until(lambda: not pool_threads(), "the end of the thread of a later call")
