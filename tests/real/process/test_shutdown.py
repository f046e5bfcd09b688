"""A process that exits without calling `stop()` still closes its sessions."""

import signal
import subprocess
import threading
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

import coord
from support.fork_server import run_forked

#: The raised shutdown timeout allows for a slow machine.
BEGIN = """
import os, signal, sys, threading, time
import coord, coord._process.stop_limits
coord._process.stop_limits.CLOSE_SECONDS = 60.0
options = coord.Options(wal_segment_bytes=65536, session_ttl=300)
modes = sys.argv[2:]
heres = [coord.open(mode, data_dir=os.path.join(sys.argv[1], mode), mode=mode, options=options) for mode in modes]
holds = [here.lock("l").acquire() for here in heres]
print(*(here.session.id for here in heres), flush=True)
"""
#: The last statements of each program, and its exit code.
ENDINGS = {
    "falls off the end": ("", 0),
    "sys.exit": ("sys.exit(3)", 3),
    "an exception": ("raise ValueError", 1),
    "sys.exit in a thread": ("threading.Thread(target=sys.exit).start()", 0),
    "a thread that goes on for a while": ("threading.Thread(target=time.sleep, args=(0.3,)).start()", 0),
    "a forked child ends first": (
        "pid = os.fork()\nif not pid: sys.exit()\nos.waitpid(pid, 0)\nfor here in heres: here.config['k'] = 1",
        0,
    ),
    "stopped before": ("for here in heres: here.stop()", 0),
    "in the middle of a write": (
        "for here in heres: threading.Thread(target=here.config.put, args=('k', 1)).start()",
        0,
    ),
}
#: Requests a graceful stop on SIGTERM.
ASKS = "coord.open(data_dir=sys.argv[1], lazy=True, stop_on_sigterm=True)\n"
TERMINATE = "os.kill(os.getpid(), signal.SIGTERM); time.sleep(60)"
ENDINGS |= {
    "SIGTERM, as asked for": (f"{ASKS}with heres[0].lock('m'): {TERMINATE}", 128 + signal.SIGTERM),
    "SIGTERM, delivered to another thread during wait()": (
        f"{ASKS}threading.Timer(0.3, signal.raise_signal, [signal.SIGTERM]).start()\nheres[0].wait()",
        128 + signal.SIGTERM,
    ),
    "SIGTERM, with a handler of its own": (
        f"signal.signal(signal.SIGTERM, lambda *_: sys.exit(5))\n{ASKS}{TERMINATE}",
        5,
    ),
    "SIGTERM for a forked child": (
        f"{ASKS}pid = os.fork()\nif not pid: {TERMINATE}\nsys.exit(os.WTERMSIG(os.waitpid(pid, 0)[1]))",
        signal.SIGTERM,
    ),
}
#: Exits that skip the exit handlers.
DEATHS = {
    "SIGTERM": ("os.kill(os.getpid(), signal.SIGTERM); time.sleep(60)", -signal.SIGTERM),
    "SIGKILL": ("os.kill(os.getpid(), signal.SIGKILL)", -signal.SIGKILL),
    "os._exit": ("os._exit(4)", 4),
}


def cases(names: Iterable[str], *with_helper: str) -> Iterator[Any]:
    """Yield each name with the modes of its members. A helper process is costly, so by default only the names in
    `with_helper` have one."""
    for name in names:
        marks = [] if name in with_helper else [pytest.mark.slow]
        yield pytest.param(name, ("thread", "process"), marks=marks, id=f"{name}, with a helper")
        if marks:
            yield pytest.param(name, ("thread",), id=name)


def end(directory: Path, modes: Sequence[str], code: str, status: int) -> subprocess.CompletedProcess[str]:
    done = run_forked("-c", BEGIN + code, directory, *modes)
    assert done.returncode == status, done.stderr
    return done


def open_after(directory: Path, mode: str) -> coord.Client:
    options = coord.Options(wal_segment_bytes=65536)
    return coord.open(mode, data_dir=directory / mode, options=options, registry=None, timeout=60.0)


@pytest.mark.parametrize(
    ("ending", "modes"), list(cases(ENDINGS, "a forked child ends first", "SIGTERM, as asked for"))
)
def test_sessions_are_closed_at_exit(tmp_path: Path, ending: str, modes: Sequence[str]) -> None:
    done = end(tmp_path, modes, *ENDINGS[ending])
    assert ("Traceback" in done.stderr) is (ending == "an exception"), done.stderr
    assert "confirmed the release" not in done.stderr
    for mode, session in zip(modes, done.stdout.split(), strict=True):
        with open_after(tmp_path, mode) as here:
            host = here._backend._host
            assert int(session) not in host.member._caller.loop.engine.machine.sessions, mode
            assert here.lock("l").acquire(blocking=False), mode


def test_an_exit_that_runs_out_of_time_warns_about_its_locks(tmp_path):
    code = "coord._process.stop_limits.CLOSE_SECONDS = 0.0\ncoord._client.loop._FLUSH_SECONDS = 60.0"
    done = end(tmp_path, ["thread"], code, 0)
    assert done.stderr.count("stopped before the group confirmed the release of its locks") == 1, done.stderr


def test_an_exit_allows_as_long_for_closing_as_stop_does():
    code = """
import coord
from coord._features.stopping import procedure
from coord._process import stop_limits
node = coord.Node(registry=None)
node.start()
stop = node._backend.stop
def record(timeout):
    print(timeout, stop_limits.CLOSE_SECONDS)
    stop(timeout)
node._backend.stop = record
procedure.clock = lambda: 0.0
"""
    done = run_forked("-c", code)
    at_exit, in_stop = done.stdout.split()
    assert at_exit == in_stop


def test_a_second_sigterm_kills_a_process_whose_work_ignores_the_first():
    code = """
import os, signal, threading, time
import coord
node = coord.Node(registry=None, stop_on_sigterm=True)
elected = threading.Event()
@node.on_leader
def work(leadership):
    elected.set()
    leadership.stopping.wait()
    print("the exit is waiting", flush=True)
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(60)
node.start()
elected.wait()
os.kill(os.getpid(), signal.SIGTERM)
time.sleep(60)
"""
    done = run_forked("-c", code)
    # A process that handled the signal would exit with 128 + SIGTERM instead.
    assert (done.stdout, done.returncode) == ("the exit is waiting\n", -signal.SIGTERM), done.stderr


def test_stop_on_sigterm_requires_the_main_thread(tmp_path: Path) -> None:
    refused: list[str] = []

    def begin() -> None:
        for make in (coord.Node, coord.open):
            try:
                make(data_dir=tmp_path, stop_on_sigterm=True)
            except coord.ConfigurationError as error:
                refused.append(str(error))

    thread = threading.Thread(target=begin)
    thread.start()
    thread.join()
    assert len(refused) == 2
    assert "requires the main thread" in refused[0]
    assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL


@pytest.mark.parametrize(("death", "modes"), list(cases(DEATHS, "SIGKILL")))
def test_the_next_process_releases_the_locks_of_a_dead_one(tmp_path: Path, death: str, modes: Sequence[str]) -> None:
    """The lock is released long before the session would expire."""
    done = end(tmp_path, modes, *DEATHS[death])
    assert not done.stderr
    for mode in modes:
        with open_after(tmp_path, mode) as here:
            assert here.lock("l", fenced=True).acquire(timeout=60), mode
