"""Blocks in code that Cython has compiled, which has no frames, release their own holds."""

import asyncio
import importlib.machinery
import importlib.util
import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import coord
import coord.aio
from support.node_group import STEADY
from support.waiting import LONG_WAIT

pytest.importorskip("Cython")
pytest.importorskip("setuptools")

SOURCE = """
def stream(lock):
    with lock as hold:
        yield hold

async def async_stream(lock):
    async with lock as hold:
        yield hold

async def work(lock, pause):
    with lock as hold:
        await pause(hold)

async def async_work(lock, pause):
    async with lock as hold:
        await pause(hold)

def drive(streams):
    holds = [next(each) for each in streams]
    next(streams[0], None)
    states = [hold.held() for hold in holds]
    streams[1].close()
    return states
"""
KINDS = pytest.mark.parametrize("options", [{"permits": 2}, {"shared": True}], ids=["semaphore", "shared"])


@pytest.fixture(scope="module")
def compiled(tmp_path_factory):
    if shutil.which("cc") is None:
        pytest.skip("platform: there is no C compiler")
    directory = tmp_path_factory.mktemp("cython")
    (directory / "compiled.pyx").write_text(SOURCE)
    command = [sys.executable, "-m", "Cython.Build.Cythonize", "-3", "-i", "compiled.pyx"]
    subprocess.run(command, cwd=directory, env={**os.environ, "CFLAGS": "-O0"}, check=True, timeout=LONG_WAIT)
    spec = importlib.machinery.PathFinder.find_spec("compiled", [str(directory)])
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.fixture
def here():
    with coord.Node(registry=None, options=STEADY) as node:
        yield node


class Wrapper:
    def __init__(self, lock):
        self.lock = lock

    def __enter__(self):
        return self.lock.__enter__()

    def __exit__(self, *error):
        return self.lock.__exit__(*error)


class Pause:
    def __init__(self, hold):
        self.hold = hold

    def __await__(self):
        yield self.hold


@KINDS
@pytest.mark.parametrize("form", ["generator", "wrapper", "coroutine"])
@pytest.mark.parametrize("ending", [0, 1])
def test_blocks_with_one_consumer(compiled, here, options, form, ending):
    lock = here.lock("x", **options)
    if form == "coroutine":
        streams = [compiled.work(lock, Pause) for _ in range(2)]
    else:
        streams = [compiled.stream(Wrapper(lock) if form == "wrapper" else lock) for _ in range(2)]
    holds = [each.send(None) for each in streams]
    with pytest.raises(StopIteration):
        streams[ending].send(None)
    assert not holds[ending].held() and holds[1 - ending].held()
    streams[1 - ending].close()
    assert not holds[1 - ending].held()


@KINDS
def test_a_generator_that_ends_on_the_thread_of_another(compiled, here, options):
    lock = here.lock("x", **options)
    streams = [compiled.stream(lock), compiled.stream(lock)]
    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(next, streams[0]).result()
    second = next(streams[1])
    streams[0].close()
    assert not first.held() and second.held()
    streams[1].close()


def test_generators_in_a_greenlet_without_any_frame(compiled, here):
    greenlet = pytest.importorskip("greenlet")
    lock = here.lock("x", permits=2)
    assert greenlet.greenlet(compiled.drive).switch([compiled.stream(lock), compiled.stream(lock)]) == [False, True]


@KINDS
def test_an_async_generator_that_ends_in_the_task_of_another(compiled, here, options):
    async def main():
        lock = coord.aio.Coordinator(here).lock("x", **options)
        streams = [compiled.async_stream(lock), compiled.async_stream(lock)]
        first = await asyncio.ensure_future(anext(streams[0]))
        second = await anext(streams[1])
        await anext(streams[0], None)
        states = first.held(), second.held()
        await streams[1].aclose()
        assert states == (False, True) and not second.held()

    asyncio.run(main())


@KINDS
def test_coroutines_that_are_tasks(compiled, here, options):
    async def main():
        lock = coord.aio.Coordinator(here).lock("x", **options)
        entered = asyncio.Queue()

        async def start():
            finish = asyncio.Event()
            task = asyncio.create_task(compiled.async_work(lock, lambda h: entered.put_nowait(h) or finish.wait()))
            return task, finish, await entered.get()

        tasks, events, holds = zip(await start(), await start(), strict=True)
        for task, finish, expected in zip(tasks, events, ([False, True], [False, False]), strict=True):
            finish.set()
            await task
            assert [hold.held() for hold in holds] == expected

    asyncio.run(main())


def test_an_exit_method_that_python_has_stored_does_not_belong_to_the_next_block(here):
    lock = here.lock("x", permits=2)
    with ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        other = pool.submit(stack.enter_context, lock).result()
        leave = lock.__exit__
        for _ in range(2):
            own = lock.__enter__()
            leave(None, None, None)
            assert other.held() and not own.held()
