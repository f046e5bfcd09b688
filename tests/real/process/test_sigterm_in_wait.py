"""SIGTERM during an endless `wait()` lets the running work finish, and then ends the process by that signal."""

import signal

import pytest

from support.fork_server import run_forked

BEGIN = """
import asyncio, multiprocessing, os, signal, sys, threading, time
import coord, coord.aio

here = coord.from_env(data_dir=sys.argv[1], options=coord.Options(wal_segment_bytes=65536))

def terminate():
    while signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        time.sleep(0.01)
    os.kill(os.getpid(), signal.SIGTERM)
"""
#: The job ends only after the stop has started, and does not flush its output.
WORK = """
stopping, leading = threading.Event(), threading.Event()

@here.on_leader
def lead(leadership):
    leading.set()
    leadership.stopping.wait()
    stopping.set()

@here.schedule("export", "@yearly", immediately=True)
def export():
    leading.wait()
    terminate()
    stopping.wait()
    print("finished")
"""


@pytest.fixture
def run(tmp_path):
    def run(source, begin=BEGIN):
        done = run_forked("-c", begin + source, tmp_path / "data")
        assert "Traceback" not in done.stderr, done.stderr
        return done.returncode, done.stdout.split()

    return run


def test_the_work_finishes_and_the_process_ends_although_another_thread_runs(run):
    thread = "threading.Thread(target=threading.Event().wait).start()\n"
    assert run(f"{WORK}{thread}here.wait()\nprint('returned')") == (-signal.SIGTERM, ["finished"])
    assert run("print(here.schedule('export', '@yearly')(print).last_success() is not None)") == (0, ["True"])


def test_the_work_of_other_coordinators_finishes_too(run):
    source = f"{WORK}here.start()\ncoord.from_env(data_dir=sys.argv[1] + '2', registry=None).wait()"
    assert run(source) == (-signal.SIGTERM, ["finished"])


def test_the_work_finishes_under_gevent(run):
    pytest.importorskip("gevent")
    patch = "from gevent import monkey; monkey.patch_all()"
    program = (
        f"import os, sys\nos.execv(sys.executable, [sys.executable, '-c', {patch + BEGIN + WORK + 'here.wait()'!r}"
    )
    assert run(f"{program}, sys.argv[1]])", begin="") == (-signal.SIGTERM, ["finished"])


def test_the_signal_ends_a_wait_for_an_unavailable_group(run):
    source = "threading.Thread(target=terminate).start()\ncoord.from_env(endpoints=f'ipc://{sys.argv[1]}').wait()"
    assert run(source) == (-signal.SIGTERM, [])


def test_a_second_signal_ends_the_process_immediately(run):
    source = WORK.replace('print("finished")', "os.kill(os.getpid(), signal.SIGTERM); time.sleep(60)")
    assert run(f"{source}print('buffered')\nhere.wait()")[0] == -signal.SIGTERM


@pytest.mark.parametrize(("has_thread", "ends_session"), [(False, "True"), (True, "False")])
def test_a_lock_of_the_main_thread_is_kept_while_another_thread_may_use_it(run, has_thread, ends_session):
    source = f"""
if {has_thread}:
    threading.Thread(target=threading.Event().wait, daemon=True).start()
threading.Thread(target=terminate, name="coord-test", daemon=True).start()
with here.lock("only"):
    loop = here._caller.loop
    stop = loop.stop
    loop.stop = lambda timeout, end_session: print(end_session) or stop(timeout, end_session=end_session)
    here.wait()
"""
    assert run(source) == (-signal.SIGTERM, [ends_session])


def test_the_default_is_restored_in_a_forked_child_and_after_the_wait(run):
    source = """
@here.on_leader
def lead(leadership):
    for _ in range(5):
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(60,))
        child.start()
        child.terminate()
        child.join()
        print(child.exitcode)
    threading.Thread(target=here.stop).start()
    yield

print(here.wait(), signal.getsignal(signal.SIGTERM) == signal.SIG_DFL)
"""
    assert run(source) == (0, [str(-signal.SIGTERM)] * 5 + ["True", "True"])


def test_other_waits_and_other_handlers_are_left_alone(run):
    source = """
def report(leadership):
    print(signal.getsignal(signal.SIGTERM) == expected)
    threading.Thread(target=here.stop).start()

def on_thread():
    thread = threading.Thread(target=here.wait)
    thread.start()
    thread.join()

waits = [lambda: here.wait(600), on_thread, lambda: asyncio.run(coord.aio.Coordinator(here).wait())]
cases = [(signal.SIG_DFL, wait) for wait in waits] + [(each, lambda: here.wait()) for each in (signal.SIG_IGN, print)]
for number, (expected, wait) in enumerate(cases):
    signal.signal(signal.SIGTERM, expected)
    here = coord.from_env(data_dir=f"{sys.argv[1]}{number}", options=here.options, registry=None)
    here.on_leader(report)
    wait()
    assert signal.getsignal(signal.SIGTERM) == expected
"""
    assert run(source) == (0, ["True"] * 5)
