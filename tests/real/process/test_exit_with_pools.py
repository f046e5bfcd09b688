"""At exit, work finishes first and can use executors. The rest of the exit keeps its order, and can use coord."""

import subprocess
import sys

import pytest

from support.waiting import LONG_WAIT

BEGIN = """
import asyncio, atexit, multiprocessing, os, sys, tempfile, threading, time
import coord
from coord._client.stop_state import StopPhase
from coord._features.stopping import procedure, reports
from coord._process import exit_threads, stop_limits
stop_limits.GRACE_SECONDS = 100.0
started = threading.Event()

def connect():
    return coord.open(data_dir=sys.argv[1], mode="thread", registry=None)

def wait_for_exit(here):
    started.set()
    while here._caller.stop_phase is StopPhase.RUNNING:
        time.sleep(0.01)
"""
POOLS = """
def main():
    global here, shared
    here = connect()
    from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
    shared = ThreadPoolExecutor(2)
    shared.submit(int).result()

    @here.schedule("export", 1)
    def export():
        wait_for_exit(here)
        with ThreadPoolExecutor(2) as pool:
            found = [pool.submit(abs, -1).result(), shared.submit(abs, -2).result()]
        found.append(asyncio.run(asyncio.to_thread(abs, -3)))
        if not multiprocessing.parent_process():
            with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
                assert pool.submit(abs, -4).result() == 4
        print(*found, flush=True)

    started.wait()
"""
FILES = """
def main():
    global here
    here = connect()

    @here.schedule("backup", "@yearly", immediately=True)
    def backup():
        with tempfile.TemporaryDirectory() as directory:
            wait_for_exit(here)
            print("kept" if os.path.isdir(directory) else "deleted", flush=True)

    started.wait()
"""
IN_CHILD = "child = multiprocessing.get_context('fork').Process(target=main); child.start(); child.join()"
slow = pytest.mark.slow


def output(tmp_path, program, *, is_interrupted=False):
    command = [sys.executable, "-c", BEGIN + program, str(tmp_path / "data")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=LONG_WAIT, check=False)
    assert done.returncode == 0 and "Traceback" not in done.stderr, done.stderr
    assert ("stopped waiting" in done.stderr) == is_interrupted, done.stderr
    return done.stdout.strip()


@pytest.mark.parametrize(
    "start",
    [
        "main()",
        IN_CHILD,
        "from concurrent.futures import ProcessPoolExecutor\n"
        "idle = ProcessPoolExecutor(1, multiprocessing.get_context('spawn')); idle.submit(int).result(); main()",
        "stop_limits.EXECUTOR_SECONDS = 100; main(); shared.submit(time.sleep, 0.5)",
    ],
    ids=["main process", "multiprocessing child", "idle process pool", "briefly busy pool"],
)
def test_a_run_can_use_executors_during_the_exit(tmp_path, start):
    assert output(tmp_path, POOLS + start) == "1 2 3"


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


@pytest.mark.parametrize(
    "start",
    [
        "threading.Thread(target=lambda: (threading.main_thread().join(), continue_working())).start()",
        "from concurrent.futures import ThreadPoolExecutor, thread\n"
        "def task():\n"
        "    while not thread._shutdown: time.sleep(0.01)\n"
        "    continue_working()\n"
        "stop_limits.EXECUTOR_SECONDS = 0.1\n"
        "pool = ThreadPoolExecutor(1); pool.submit(int).result(); pool.submit(task)",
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


def test_an_exit_handler_can_end_a_run_after_the_grace_period(tmp_path):
    program = """
stop_limits.GRACE_SECONDS = 0.1
stop_limits.LAST_SECONDS = 100
here = connect()
stop = threading.Event()

@here.schedule("export", "@yearly", immediately=True)
def export():
    with tempfile.TemporaryDirectory() as directory:
        started.set()
        stop.wait()
        wait_for_exit(here)
        print(os.path.isdir(directory))

atexit.register(stop.set)
started.wait()
"""
    assert output(tmp_path, program) == "True"


@pytest.mark.parametrize(
    ("ending", "long_waits"),
    [
        ("atexit.register(here.stop)", 1),
        pytest.param("", 1, marks=slow),
        pytest.param("here.stop(0.1)", 0, marks=slow),
        pytest.param("procedure.advance([here._caller], StopPhase.FINISHING, 0.1)", 0, marks=slow),
    ],
)
def test_a_stuck_run_gets_at_most_one_grace_period(tmp_path, ending, long_waits):
    program = """
stop_limits.LAST_SECONDS = 0.1
has_work_ended = procedure._Stop._has_work_ended
clock = procedure.clock

def skip_long_waits(stop):
    if stop._deadline < clock() + 10:
        return has_work_ended(stop)
    print("waited")
    procedure.clock = lambda: clock() + 100
    return False

procedure._Stop._has_work_ended = skip_long_waits
here = connect()
here.schedule("export", "@yearly", immediately=True)(lambda: (started.set(), time.sleep(1000)))
started.wait()
"""
    assert output(tmp_path, program + ending).count("waited") == long_waits


def test_work_ends_before_the_exit_handlers_and_does_not_resume(tmp_path):
    program = """
from coord._extensions.jobs.timer import TIMER
main()
atexit.register(lambda: print(threading.main_thread().is_alive(), TIMER.get(here._caller).may_run))
"""
    assert output(tmp_path, FILES + program).split() == ["kept", "False", "False"]


def test_work_ends_before_the_exit_handlers_if_a_thread_outlives_the_main_thread(tmp_path):
    program = "main(); atexit.register(print, 'handler'); threading.Thread(target=threading.main_thread().join).start()"
    assert output(tmp_path, FILES + program).split() == ["kept", "handler"]


@pytest.mark.parametrize(
    "start", ["main()", "import multiprocessing.util; main()", pytest.param(IN_CHILD, marks=slow, id="in a child")]
)
def test_locks_and_leaderships_outlast_child_processes(tmp_path, start):
    program = """
def main():
    global here
    was_imported = "multiprocessing.util" in sys.modules
    here = connect()
    assert was_imported == ("multiprocessing.util" in sys.modules)
    hold = here.lock("import").acquire()
    as_leader = here.leader_only("reports")(lambda: "led")
    while not as_leader():
        time.sleep(0.01)
    reader, writer = os.pipe()

    class Child(multiprocessing.get_context("fork").Process):
        def join(self):
            print(hold.held(), as_leader())
            os.write(writer, b"x")
            super().join()

    Child(target=lambda: (os.close(writer), os.read(reader, 1))).start()
    stop = here._backend.stop
    here._backend.stop = lambda timeout: (stop(timeout), print(hold.held(), flush=True))

assert "multiprocessing.util" not in sys.modules
"""
    assert output(tmp_path, program + start).split() == ["True", "led", "False"]


@pytest.mark.parametrize(
    "program",
    [
        "del threading._register_atexit; main()",
        "exit_threads.thread_pools = None; main(); pool = idle(futures.ThreadPoolExecutor)",
        pytest.param("del sys._current_frames; main(); pool = idle(futures.ThreadPoolExecutor)", marks=slow),
        pytest.param(
            "pool = idle(futures.ProcessPoolExecutor); main(); hide(futures.process, '_threads_wakeups')", marks=slow
        ),
        pytest.param(f"from multiprocessing import util, popen_fork; hide(util, 'Finalize'); {IN_CHILD}", marks=slow),
    ],
    ids=["_register_atexit", "_threads_queues", "_current_frames", "_threads_wakeups", "Finalize"],
)
def test_a_run_finishes_without_a_private_name(tmp_path, program):
    helpers = """
import types
from concurrent import futures

def idle(kind):
    pool = kind(1)
    pool.submit(int).result()
    return pool

def hide(module, name):  # the standard library keeps the original module
    sys.modules[module.__name__] = copy = types.ModuleType(module.__name__)
    vars(copy).update(vars(module))
    delattr(copy, name)
"""
    assert output(tmp_path, FILES + helpers + program) == "kept"


def test_an_interrupted_wait_leaves_the_rest_of_the_exit_intact(tmp_path):
    program = """
import signal
from concurrent.futures import ThreadPoolExecutor
signal.signal(signal.SIGINT, signal.default_int_handler)
stop_limits.LAST_SECONDS = 0.1
here = connect()
pool = ThreadPoolExecutor(1)
worker = pool.submit(threading.current_thread).result()

@here.schedule("export", "@yearly", immediately=True)
def export():
    wait_for_exit(here)
    signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
    time.sleep(1000)

atexit.register(lambda: print(worker.is_alive()))
started.wait()
"""
    assert output(tmp_path, program, is_interrupted=True) == "False"


SIGNALLED = """
import signal
stop_limits.LAST_SECONDS = 0.0
stop_limits.DUPLICATE_SECONDS = 100.0
here = connect()
handled = threading.Semaphore(0)
status = 0
signal.signal(signal.SIGTERM, lambda *_: (handled.release(), sys.exit(status)))

def work(signals=2, seconds=0.3):
    wait_for_exit(here)
    for _ in range(signals):
        time.sleep(0.1)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)
        handled.acquire()
    time.sleep(seconds)
    print("finished", flush=True)

as_job = here.schedule("export", "@yearly", immediately=True)
"""


@pytest.mark.parametrize("register", ["as_job(work)", "here.on_leader(lambda leadership: work())"])
def test_duplicates_of_the_stop_signal_do_not_cut_the_work_short(tmp_path, register):
    program = f"{register}; atexit.register(print, 'handler'); started.wait()"
    assert output(tmp_path, SIGNALLED + program).split() == ["finished", "handler"]


@pytest.mark.parametrize(
    "setting", ["status = 1", "stop_limits.DUPLICATE_SECONDS = 0.0"], ids=["abort", "later signal"]
)
def test_a_signal_that_is_not_a_duplicate_ends_the_wait(tmp_path, setting):
    program = f"{setting}; as_job(lambda: work(1, 1000)); started.wait()"
    assert output(tmp_path, SIGNALLED + program, is_interrupted=True) == ""


def test_a_duplicate_of_the_stop_signal_does_not_interrupt_the_closing(tmp_path):
    program = """
loop = here._caller.loop
join = loop._join

def interrupted_join(deadline):
    loop._join = lambda deadline: print("closed" if join(deadline + 100) else "open") or True
    signal.raise_signal(signal.SIGTERM)

loop._join = interrupted_join
"""
    assert output(tmp_path, SIGNALLED + program) == "closed"


@slow
def test_an_async_run_can_use_executors_during_the_exit(tmp_path):
    program = """
import coord.aio
here = connect()

async def serve():
    @coord.aio.Coordinator(here).schedule("export", "@yearly", immediately=True)
    async def export():
        await asyncio.to_thread(wait_for_exit, here)
        print(await asyncio.to_thread(abs, -1))

    await asyncio.sleep(1000)

threading.Thread(target=asyncio.run, args=[serve()], daemon=True).start()
started.wait()
"""
    assert output(tmp_path, program) == "1"


def test_a_child_of_a_fork_server_stops_its_coordinator(tmp_path):
    child = """
sys.here = here = connect()
stop = here._backend.stop
here._backend.stop = lambda timeout: (stop(timeout), print("stopped", flush=True))
"""
    program = f"""
child = multiprocessing.get_context("forkserver").Process(target=exec, args=({BEGIN + child!r}, {{}}))
child.start(); child.join()
"""
    assert output(tmp_path, program) == "stopped"


def test_a_run_can_import_process_pools_during_the_exit_if_multiprocessing_is_in_use(tmp_path):
    program = """
import concurrent.futures, multiprocessing.connection
here = connect()

@here.schedule("export", "@yearly", immediately=True)
def export():
    wait_for_exit(here)
    with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        print(pool.submit(abs, -1).result())

started.wait()
"""
    assert output(tmp_path, program) == "1"


def test_a_run_does_not_move_the_wait_for_children_behind_an_exit_handler(tmp_path):
    program = """
class Child(multiprocessing.get_context("fork").Process):
    def join(self):
        print("joined")
        self.kill()
        super().join()

main()
atexit.register(print, "handler")
Child(target=time.sleep, args=[100]).start()
"""
    assert output(tmp_path, FILES + program).split() == ["kept", "joined", "handler"]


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


@pytest.mark.parametrize(
    ("work", "is_warned"),
    [
        ("here.schedule('report', '@yearly', immediately=True)(lambda: started.set()); started.wait()", True),
        ("here.on_leader(lambda leadership: started.set() or leadership.stopping.wait()); started.wait()", True),
        ("here.config['key'] = 1", False),
    ],
    ids=["schedule", "leader", "no work"],
)
def test_a_supervisor_whose_main_thread_has_ended_warns_that_its_work_has_stopped(tmp_path, work, is_warned):
    program = f"""
import logging
from coord._logs import logs
reports._CHILDREN_SECONDS = 0.0
logging.basicConfig(stream=sys.stdout)
context = multiprocessing.get_context("fork")
may_end = context.Event()
context.Process(target=may_end.wait).start()
here = connect()
{work}

@atexit.register
def end_child():
    is_due = threading.Event()
    here._caller.loop.later(0.01, is_due.set)
    is_due.wait()
    logs.flush(60)
    may_end.set()
"""
    assert ("join them in the main thread" in output(tmp_path, program)) == is_warned
