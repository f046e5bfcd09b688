"""`coord worker`: factories, signals, the grace period, logging and usage errors.

test_servers.py runs the command with every kind of work, and through manage.py.
"""

import signal
from contextlib import contextmanager

import pytest

import coord
from support.server import Server
from support.slow import slow, slow_after, slow_except
from support.waiting import MAX_WAIT, until

PRELUDE = """
import asyncio, contextlib, logging, os, signal, threading, time
import coord, coord.aio

async_here = coord.aio.from_env(data_dir="data")
here = async_here.sync

def say(text):
    os.write(1, f"<{text}>\\n".encode())
"""
CONTEXT_MANAGERS = ["@contextlib.contextmanager\ndef create():", "@contextlib.asynccontextmanager\nasync def create():"]


@contextmanager
def worker(directory, source, *arguments, **variables):
    (directory / "shop.py").write_text(PRELUDE + source)
    with Server(directory, "coord", "worker", *arguments, cwd=directory, variables=variables) as server:
        try:
            yield server
        finally:
            print(server.log())


def await_log(server, text):
    until(lambda: text in server.log() or server.process.poll() is not None)
    assert text in server.log()


def test_an_async_factory_and_its_job_share_an_event_loop_and_the_job_finishes(directory):
    source = """
import logging.config
logging.config.dictConfig({"version": 1})

async def create():
    loop = asyncio.get_running_loop()

    @async_here.schedule("job", "@yearly", immediately=True)
    async def job():
        say(loop is asyncio.get_running_loop())
        while not os.path.exists("finish"):
            await asyncio.sleep(0.05)
        await asyncio.to_thread(say, "finished")

    return async_here
"""
    with worker(directory, source, "shop:create()", "--grace", "5m", COORD_SERVE="0") as server:
        await_log(server, "<True>")
        server.process.terminate()
        await_log(server, "Running work has 300 s to finish")
        server.process.terminate()
        (directory / "finish").touch()
        assert server.process.wait(MAX_WAIT) == 0
        assert "<finished>" in server.log()


@pytest.mark.parametrize("hang", [*slow("time.sleep(999)"), "await asyncio.to_thread(time.sleep, 999)"])
def test_a_job_cannot_keep_the_process_beyond_the_grace_period(directory, hang):
    source = f"""
@async_here.schedule("stuck", "@yearly", immediately=True)
async def job():
    say("running")
    {hang}
"""
    with worker(directory, source, "shop:here", "--grace", "0.5") as server:
        await_log(server, "<running>")
        assert server.stop() == 0
        assert "may run again elsewhere: stuck" in server.log()


@pytest.mark.parametrize(
    ("name", "grace", "code"), [("shop:here", "1", 0), ("shop:fail", "1h", 1), ("shop:missing", "1h", 2)]
)
def test_a_leftover_thread_does_not_keep_the_process(directory, name, grace, code):
    source = """
coord.cli.jobs.worker._THREAD_WARNING_SECONDS = 0.1
coord.cli.jobs.worker._EXIT_SECONDS = 3600
threading.Thread(target=threading.Event().wait).start()
here.on_leader(lambda leadership: (yield os.kill(os.getpid(), signal.SIGTERM)))
fail = lambda: 1 / 0
import atexit
atexit.register(say, "flushed")
"""
    with worker(directory, source, name, "--grace", grace) as server:
        assert server.process.wait(MAX_WAIT) == code
        assert "<flushed>" in server.log()


def test_a_chain_of_timers_is_named_and_ended_with_the_grace_period(directory):
    source = """
import atexit
coord.cli.jobs.worker._THREAD_WARNING_SECONDS = coord.cli.jobs.worker._EXIT_SECONDS = 3600
atexit.register(say, "flushed")

def tick():
    threading.Timer(0.3, tick).start()

tick()
here.on_leader(lambda leadership: (yield os.kill(os.getpid(), signal.SIGTERM)))
"""
    with worker(directory, source, "shop:here", "--grace", "1") as server:
        assert server.process.wait(MAX_WAIT) == 0
        assert "These threads delay the exit" in server.log() and "<flushed>" in server.log()


def test_a_leftover_thread_is_named_and_has_the_grace_period(directory):
    source = """
coord.cli.jobs.worker._THREAD_WARNING_SECONDS = 0

def send():
    while not os.path.exists("finish"):
        time.sleep(0.05)
    time.sleep(1)
    say("sent")

threading.Thread(target=send, name="mailer").start()
here.on_leader(lambda leadership: (yield os.kill(os.getpid(), signal.SIGTERM)))
"""
    with worker(directory, source, "shop:here", "--grace", "1h") as server:
        await_log(server, "These threads delay the exit: mailer.")
        (directory / "finish").touch()
        assert server.process.wait(MAX_WAIT) == 0
        assert "<sent>" in server.log()


def test_a_slow_exit_handler_has_the_grace_period(directory):
    source = """
import atexit
coord.cli.jobs.worker._EXIT_SECONDS = 0
coord.cli.jobs.worker._THREAD_WARNING_SECONDS = 0
atexit.register(lambda: (time.sleep(0.2), say("flushed")))
"""
    with worker(directory, source, "shop:here", "--grace", "1h") as server:
        await_log(server, "this process is")
        assert server.stop() == 0
        assert "<flushed>" in server.log()


def test_a_job_can_terminate_its_forked_child(directory):
    source = """
import multiprocessing

@here.on_leader
def lead(leadership):
    context = multiprocessing.get_context("fork")
    started = context.Event()
    child = context.Process(target=lambda: (started.set(), [time.sleep(0.1) for _ in range(999)]))
    child.start()
    started.wait()
    child.terminate()
    child.join()
    say(child.exitcode)
    yield
"""
    with worker(directory, source, "shop:here") as server:
        await_log(server, "<-15>")
        assert server.stop(signal.SIGINT) == 0


@pytest.mark.parametrize("logger", [*slow(""), "shop"], ids=["root", "own"])
def test_the_applications_log_handlers_and_levels_apply(directory, logger):
    source = f"""
class Forward(logging.Handler):
    def emit(self, record):
        say(record.getMessage())

logging.getLogger({logger!r}).addHandler(Forward())

@here.schedule("job", "@yearly", immediately=True)
def job():
    logging.getLogger("httpx").info("secret URL")
    logging.getLogger("shop").warning("shop warns")
    logging.getLogger("coord.jobs").info("coord informs")
    logging.basicConfig()
    logging.getLogger("coord.jobs").warning("coord warns")
    say("done")
"""
    with worker(directory, source, "shop:here") as server:
        await_log(server, "<done>")
        assert "secret URL" not in server.log()
        assert server.log().count("shop warns") == 1
        assert server.log().count("coord warns") == 1
        assert ("coord informs" in server.log()) == (logger == "shop")


def test_a_printed_line_is_not_buffered(directory):
    source = "here.on_leader(lambda leadership: (print('printed'), say('done')))"
    with worker(directory, source, "shop:here", PYTHONUNBUFFERED="") as server:
        await_log(server, "<done>")
        assert "printed" in server.log()


def test_sighup_lets_the_work_finish_but_ends_a_forked_child(directory):
    source = """
signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup

@here.on_leader
def lead(leadership):
    if not (child := os.fork()):
        signal.raise_signal(signal.SIGHUP)
        os._exit(0)
    say(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    leadership.stopping.wait()
    say("finished")
"""
    with worker(directory, source, "shop:here", "--grace", "1h") as server:
        await_log(server, "<-1>")
        assert server.stop(signal.SIGHUP) == 0
        assert "<finished>" in server.log()


@pytest.mark.parametrize("handler", ["signal.SIG_IGN", *slow("print")])
def test_sighup_stays_ignored_or_keeps_its_handler(directory, handler):
    source = f"""
signal.signal(signal.SIGHUP, {handler})
here.on_leader(lambda leadership: (yield say(signal.getsignal(signal.SIGHUP) == {handler})))
"""
    with worker(directory, source, "shop:here") as server:
        await_log(server, "<True>")


@pytest.mark.parametrize("factory", slow_after(1, CONTEXT_MANAGERS), ids=["sync", "async"])
def test_a_factory_tears_down_after_the_work_has_finished(directory, factory):
    source = f"""
@here.on_leader
def lead(leadership):
    say("running")
    leadership.stopping.wait()
    say("finished")

{factory}
    yield here
    say("closed")
"""
    with worker(directory, source, "shop:create", "--grace", "1h") as server:
        await_log(server, "<running>")
        assert server.stop() == 0
        assert server.log().index("<finished>") < server.log().index("<closed>")


@pytest.mark.parametrize("factory", slow_except(CONTEXT_MANAGERS[1:], CONTEXT_MANAGERS), ids=["sync", "async"])
def test_the_teardown_runs_after_a_failure_and_its_own_error_is_reported(directory, factory):
    source = f"""
{factory}
    yield coord.from_env(data_dir="shop.py")
    raise OSError("cannot close")
"""
    with worker(directory, source, "shop:create", "--grace", "1h") as server:
        assert server.process.wait(MAX_WAIT) == 1
        assert "OSError: cannot close" in server.log()
        assert "Cannot tear down shop:create" in server.log()


def test_under_gevent_work_does_not_count_as_async(directory):
    pytest.importorskip("gevent")
    (directory / "patched.py").write_text("from gevent import monkey\nmonkey.patch_all()\nfrom shop import here")
    source = "here.on_leader(lambda leadership: say(asyncio._get_running_loop()))"
    with worker(directory, source, "patched:here") as server:
        await_log(server, "<None>")
        assert server.stop() == 0


@pytest.mark.parametrize("group_starts", [True, False])
def test_the_worker_waits_for_its_group(directory, group_starts):
    address = f"ipc://{directory}/member"
    with worker(directory, "here._caller.lifecycle._timeout = 0.5", "shop:here", COORD_ENDPOINTS=address) as server:
        await_log(server, "shop:here has no schedule")
        await_log(server, "cannot use its group")
        if group_starts:
            with coord.Node(bind=address, registry=None):
                await_log(server, "its group is available again")
        assert server.stop() == 0


@pytest.mark.parametrize(
    ("arguments", "source", "code", "message"),
    [
        ([], "", 2, "No application is named"),
        (["shop"], "", 2, "Use MODULE:NAME"),
        (["shops:here"], "", 2, "There is no module 'shops'"),
        (["shop:creat"], "create = print", 2, "Did you mean shop:create?"),
        (["shop:job"], "job = here.schedule('job', 1)(lambda: None)", 2, "is a job. Did you mean shop:async_here?"),
        (["shop:lock"], "lock = here.lock('a')", 2, "type Lock, not a coordinator"),
        (["shop:say"], "", 2, "requires arguments"),
        (["shop:create"], "create = lambda: None", 2, "type NoneType, not a coordinator"),
        (["shop:here"], "import missing", 1, "    import missing"),
        (["shop:create"], "create = lambda: coord.from_env(data_dir='shop.py')", 2, "shop.py"),
    ],
)
def test_a_mistake_ends_the_worker_with_a_clear_error(directory, arguments, source, code, message):
    with worker(directory, source, *arguments) as server:
        assert server.process.wait(MAX_WAIT) == code
        assert message in server.log()
        assert ("Traceback" in server.log()) == (source == "import missing")
