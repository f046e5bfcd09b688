"""The helper process assumes nothing about the application, and an automatic move is invisible to the application."""

import os
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from textwrap import dedent

import pytest

import coord
from real.opening.helper_processes import gone
from support.fork_server import run_forked
from support.ports import free_port
from support.waiting import until

#: Precedes each program. `log` collects coord's warnings, and `compute_until` makes the process look CPU-bound.
PRELUDE = """
import logging, os, signal, socket, sys, threading, time
from pathlib import Path
signal.alarm(100)
import coord
from coord._backends import host_moves
place, log = Path(sys.argv[1]), []
class Collect(logging.Handler):
    def emit(self, record):
        log.append(record.getMessage())
logging.getLogger("coord").addHandler(Collect(logging.WARNING))
def start(**arguments):
    options = coord.Options(wal_segment_bytes=64 << 10, session_ttl=300.0, default_timeout=60.0)
    return coord.open(data_dir=place / "data", options=options, **{"registry": None, "timeout": 60.0, **arguments})
def member_pid():
    return int((place / "data" / "LOCK").read_text().strip() or os.getpid())
def until(condition):
    while not condition():
        time.sleep(0.01)
def logged(text):
    return any(text in line for line in log)
busy = threading.Event()
host_moves._CHECK_SECONDS, host_moves.ContentionDetector.is_contended = 0.01, lambda self: busy.is_set()
def compute_until(condition):
    busy.set()
    until(condition)
    busy.clear()
"""
linux = pytest.mark.skipif(sys.platform != "linux", reason="the member moves automatically only on Linux")


def run(directory: Path, program: str, *, first: str = "", prefix: tuple[str, ...] = (), **environment: str) -> str:
    """Run `program`, which must succeed, and return its output once nothing holds that pipe open."""
    command = [*prefix, sys.executable, "-c", f"{first}\n{PRELUDE}{dedent(program)}", str(directory)]
    env = {**os.environ, **environment}
    done = subprocess.run(command, capture_output=True, text=True, timeout=110, env=env, start_new_session=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def check(directory: Path, program: str) -> None:
    """Run `program`, which must succeed, from the fork server. This is cheaper than `run`."""
    done = run_forked("-c", PRELUDE + dedent(program), directory)
    assert done.returncode == 0, done.stderr


def test_the_helper_ignores_the_environment_of_the_application(directory: Path) -> None:
    site = directory / "site"
    site.mkdir()
    (site / "sitecustomize.py").write_text("print('hello', flush=True)")
    program = """
        for name in ("select", "queue", "msgpack"):
            (place / "site" / f"{name}.py").write_text("raise SystemExit")
        (place / "gone").mkdir()
        os.chdir(place / "gone")
        os.rmdir(place / "gone")
        socket.setdefaulttimeout(0.001)
        os.closerange(0, 2)
        with start(mode="process") as here:
            here.config["k"] = 1
            assert member_pid() != os.getpid(), log
    """
    path = os.pathsep.join(filter(None, [str(site), os.environ.get("PYTHONPATH")]))
    assert run(directory, program, PYTHONPATH=path) == "hello\n"


@pytest.mark.parametrize("action", ["raise ValueError", "threading.Event().wait()"], ids=["raises", "blocks"])
def test_a_faulty_log_handler_does_not_stop_the_helper(directory: Path, action: str) -> None:
    program = f"""
        reached = threading.Event()
        class Faulty(logging.Handler):
            def handle(self, record):
                reached.set()
                {action}
        logging.getLogger("coord.raft").addHandler(Faulty())
        logging.getLogger("coord.raft").setLevel(logging.DEBUG)
        with start(mode="process") as here:
            pid = member_pid()
            reached.wait()
            here.config["k"] = 1
            assert here.status().role == "leader" and member_pid() == pid != os.getpid()
    """
    check(directory, program)


def test_a_dead_helper_causes_no_sigpipe(directory: Path) -> None:
    program = """
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        with start(mode="process") as here:
            pid = member_pid()
            os.kill(pid, signal.SIGKILL)
            until(lambda: logged("died"))
    """
    check(directory, program)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ("sys.frozen = True", "frozen application"),
        ("sys.exec_prefix = sys.base_exec_prefix = str(place)", "no Python interpreter"),
    ],
    ids=["frozen", "embedded"],
)
def test_the_executable_of_the_application_is_not_started_again(directory: Path, change: str, reason: str) -> None:
    program = f"""
        sys.executable = str(place / "python-app")
        Path(sys.executable).write_text(f"#!/bin/sh\\ntouch {{place}}/started")
        os.chmod(sys.executable, 0o700)
        {change}
        with start(mode="process") as here, coord.Node(data_dir=place / "n", mode="process", registry=None) as node:
            here.config["k"] = node.config["k"] = 1
            assert member_pid() == os.getpid() and not (place / "started").exists()
        assert logged({reason!r}), log
    """
    check(directory, program)


def test_under_gevent_the_member_runs_on_greenlets_without_a_helper(directory: Path) -> None:
    if find_spec("gevent") is None:
        pytest.skip("gevent is not installed")
    program = """
        sys.frozen = True
        with start() as here:
            with here.lock("l"):
                here.config["k"] = 1
            assert member_pid() == os.getpid()
        assert logged("cannot start a helper process"), log
    """
    run(directory, program, first="import gevent.monkey; gevent.monkey.patch_all()")


@pytest.mark.parametrize(
    "change",
    [
        pytest.param("shutil.rmtree(package)", marks=pytest.mark.slow),
        "(package / '_member' / '__init__.py').write_text('# another release')",
    ],
    ids=["removed", "replaced"],
)
def test_a_worker_takes_over_on_a_thread_after_its_release_has_changed(directory: Path, change: str) -> None:
    release = directory / "release"
    shutil.copytree(Path(coord.__file__).parent, release / "coord")
    program = f"""
        import shutil
        package = place / "release" / "coord"
        assert package.samefile(Path(coord.__file__).parent)
        first = start(mode="thread")
        with start(mode="process") as second:
            {change}
            first.stop()
            second.config["k"] = 1
            assert member_pid() == os.getpid()
        assert logged("could not load this release"), log
    """
    run(directory, program, first=f"import sys; sys.path.insert(0, {str(release)!r})")


@linux
def test_a_moved_member_is_not_a_child_and_holds_no_file_of_the_application(directory: Path) -> None:
    program = """
        reader, writer = os.pipe()
        os.set_inheritable(writer, True)
        here = start()
        compute_until(lambda: member_pid() != os.getpid())
        here.config["k"] = 1
        try:
            sys.exit(f"it has a child: {os.waitpid(-1, os.WNOHANG)}")
        except ChildProcessError:
            pid = member_pid()
        held = {os.readlink(f"/proc/{pid}/fd/{fd}") for fd in range(3)}
        assert held == {"/dev/null"}, held
        os.close(writer)
        assert os.read(reader, 1) == b""

        os.kill(pid, signal.SIGKILL)
        here.config["k"] = 2
        assert member_pid() == os.getpid(), "after the helper's death, it starts on a thread again"

        compute_until(lambda: member_pid() != os.getpid())
        here.config["k"] = 3
        print(member_pid(), flush=True)
        os._exit(0)
    """
    pid = int(run(directory, program))
    until(lambda: gone(pid), "the helper ends with the application")


@linux
@pytest.mark.parametrize(
    ("setup", "arguments", "reason"),
    [
        ("signal.signal(signal.SIGCHLD, lambda *_: os._exit(9))", "", "handles SIGCHLD"),
        ("signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])", "", "handles SIGCHLD"),
        ("import ctypes; ctypes.CDLL(None).prctl(36, 1, 0, 0, 0)", "", "subreaper"),
        (
            "from prometheus_client import REGISTRY, Gauge; Gauge('g', '')",
            "metrics=PORT, registry=REGISTRY",
            "metrics port",
        ),
    ],
    ids=["SIGCHLD handled", "SIGCHLD blocked", "subreaper", "metrics port"],
)
def test_the_member_stays_if_the_application_could_notice_a_move(
    directory: Path, setup: str, arguments: str, reason: str
) -> None:
    program = f"""
        {setup}
        with start({arguments.replace("PORT", str(free_port()))}):
            compute_until(lambda: logged({reason!r}) or member_pid() != os.getpid())
            assert member_pid() == os.getpid()
    """
    check(directory, program)


@linux
def test_a_metrics_port_alone_does_not_keep_the_member(directory: Path) -> None:
    program = f"""
        from prometheus_client import REGISTRY
        with start(metrics={free_port()}, registry=REGISTRY):
            compute_until(lambda: logged("stays on its thread") or member_pid() != os.getpid())
            assert member_pid() != os.getpid()
    """
    check(directory, program)


@linux
def test_the_member_stays_if_pid_1_belongs_to_the_application(directory: Path) -> None:
    container = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc")
    if not shutil.which("unshare") or subprocess.run([*container, "true"], capture_output=True).returncode:
        pytest.skip("platform: PID namespaces are not available")
    program = """
        if os.fork():  # the master is PID 1, and the worker runs the member
            os._exit(os.waitstatus_to_exitcode(os.wait()[1]))
        with start():
            compute_until(lambda: logged("PID 1") or member_pid() != os.getpid())
            assert member_pid() == os.getpid()
    """
    run(directory, program, prefix=container)


@linux
def test_the_member_moves_only_after_the_children_of_the_application_are_gone(directory: Path) -> None:
    program = """
        child = os.fork() or os._exit(0)
        with start():
            compute_until(lambda: logged("has child processes") or member_pid() != os.getpid())
            assert member_pid() == os.getpid() and os.wait() == (child, 0)
            compute_until(lambda: member_pid() != os.getpid())
    """
    check(directory, program)
