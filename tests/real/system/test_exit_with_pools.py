"""Work that finishes during the exit can use executors, and the rest of the application can still use coord."""

from __future__ import annotations

import subprocess
import sys

import pytest

from support.waiting import LONG_WAIT

BEGIN = """
import asyncio, atexit, multiprocessing, sys, threading, time
import coord
from coord._platform import exit_threads, shutdown
shutdown.FINISH_SECONDS = 100.0
started = threading.Event()

def connect():
    return coord.open(data_dir=sys.argv[1], mode="thread", registry=None)

def wait_for_exit(here):
    started.set()
    while not here._caller.jobs.stopping:
        time.sleep(0.01)
"""
POOLS = """
def main():
    global here, shared
    here = connect()
    from concurrent.futures import ThreadPoolExecutor
    shared = ThreadPoolExecutor(2)
    shared.submit(int).result()

    @here.schedule("export", 1)
    def export():
        wait_for_exit(here)
        with ThreadPoolExecutor(2) as pool:
            found = [pool.submit(abs, -1).result(), shared.submit(abs, -2).result()]
        found.append(asyncio.run(asyncio.to_thread(abs, -3)))
        if not multiprocessing.parent_process():
            from concurrent.futures import ProcessPoolExecutor
            with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
                assert pool.submit(abs, -4).result() == 4
        print(*found, flush=True)

    started.wait()
"""
#: Python 3.12.0 to 3.12.2 start no thread once the main thread has ended.
needs_threads_at_exit = pytest.mark.skipif(
    (3, 12) <= sys.version_info < (3, 12, 3), reason="platform: this Python starts no threads during its exit"
)


def output(tmp_path, program):
    command = [sys.executable, "-c", BEGIN + program, str(tmp_path / "data")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=LONG_WAIT, check=False)
    assert done.returncode == 0 and "Traceback" not in done.stderr, done.stderr
    return done.stdout.strip()


@needs_threads_at_exit
@pytest.mark.parametrize(
    "start",
    [
        "main()",
        "child = multiprocessing.get_context('fork').Process(target=main); child.start(); child.join()",
        "from concurrent.futures import ProcessPoolExecutor\n"
        "idle = ProcessPoolExecutor(1, multiprocessing.get_context('spawn')); idle.submit(int).result(); main()",
        "exit_threads._BUSY_SECONDS = 100; main(); shared.submit(time.sleep, 0.5)",
    ],
    ids=["main process", "multiprocessing child", "idle process pool", "briefly busy pool"],
)
def test_a_run_can_use_executors_during_the_exit(tmp_path, start):
    assert output(tmp_path, POOLS + start) == "1 2 3"


@needs_threads_at_exit
def test_hooks_and_shard_functions_can_use_executors_during_the_exit(tmp_path):
    program = """
from concurrent.futures import ThreadPoolExecutor
here, pool, running = connect(), ThreadPoolExecutor(), threading.Barrier(3)

def work(leadership):
    running.wait()
    leadership.stopping.wait()
    pool.submit(sys.stdout.write, "done ").result()

here.on_leader(work)
here.shards("items", count=1).on_assigned(work)
running.wait()
"""
    assert output(tmp_path, program) == "done done"


@needs_threads_at_exit
@pytest.mark.parametrize(
    "start",
    [
        "threading.Thread(target=lambda: (threading.main_thread().join(), continue_working())).start()",
        "from concurrent.futures import ThreadPoolExecutor, thread\n"
        "def task():\n"
        "    while not thread._shutdown: time.sleep(0.01)\n"
        "    continue_working()\n"
        "exit_threads._BUSY_SECONDS = 0.1; pool = ThreadPoolExecutor(1); pool.submit(int).result(); pool.submit(task)",
    ],
    ids=["thread", "executor"],
)
def test_schedules_continue_for_threads_that_outlive_the_main_thread(tmp_path, start):
    program = """
here = connect()
job = here.schedule("report", "@yearly")(started.set)

def continue_working():
    job.trigger(again=True)
    print(started.is_set())
"""
    assert output(tmp_path, program + start) == "True"


def test_exit_handlers_of_the_application_can_still_use_coord(tmp_path):
    program = """
here = connect()
as_leader = here.leader_only("reports")(lambda: "led")
while not as_leader():
    time.sleep(0.01)
atexit.register(lambda: print(here.once("last", key="k")(lambda: "ran")(), as_leader()))
"""
    assert output(tmp_path, program) == "ran led"


def test_an_exit_handler_of_the_application_can_end_a_run(tmp_path):
    program = """
here, stop = connect(), threading.Event()
here.schedule("export", 1)(lambda: (started.set(), print(stop.wait(60))))
atexit.register(lambda: (print(here._caller.jobs.stopping), stop.set()))
started.wait()
"""
    assert output(tmp_path, program).split()[:2] == ["False", "True"]


def test_a_child_does_not_run_the_exit_handlers_of_its_parent(tmp_path):
    program = """
def main():
    global here
    here = connect()
    threading.Thread(target=time.sleep, args=(0.1,)).start()

atexit.register(print, "handler")
child = multiprocessing.get_context("fork").Process(target=main); child.start(); child.join()
"""
    assert output(tmp_path, program) == "handler"


def test_an_idle_process_pool_does_not_block_the_exit_handlers(tmp_path):
    program = """
from concurrent.futures import ProcessPoolExecutor
here, idle = connect(), ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
multiprocessing.get_logger()  # moves the handler that joins all children to the front
print(idle.submit(abs, -1).result())
"""
    assert output(tmp_path, program) == "1"
