"""Applications drop their coordinators, rerun notebook cells, pickle handles, and fork from C."""

import gc
import os
import pickle
import subprocess
import sys
import threading
import time
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import coord
from coord._process import unreferenced
from support.checkout import search_path
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until


@pytest.fixture
def address() -> Iterator[str]:
    """Run a member, and yield its address."""
    address = next(free_addresses())
    with coord.Node("a", bind=address, peers={"a": address}, data_dir=None, registry=None):
        yield address


def test_an_unreferenced_client_stops(address: str) -> None:
    with warnings.catch_warnings(record=True) as said:
        warnings.simplefilter("always")
        config = coord.connect(address).config
        loop = config._caller.loop
        config["x"] = 1
        gc.collect()
        assert config["x"] == 1, "a handle keeps its client running"
        del config
        # `gc.collect` does nothing while another thread is collecting.
        until(lambda: gc.collect() >= 0 and loop.wait_stopped(0), "the client stops")
    assert [warning.category for warning in said] == [ResourceWarning]


DROPPED = """
import gc, sys, coord
client = coord.connect(sys.argv[1])
loop = client._caller.loop
del client
while not loop.wait_stopped(0.05):
    gc.collect()
"""


def test_an_unreferenced_client_stops_if_warnings_are_errors(address: str) -> None:
    command = [sys.executable, "-W", "error::ResourceWarning", "-c", DROPPED, address]
    environment = {**os.environ, "PYTHONPATH": search_path()}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=MAX_WAIT)
    assert done.returncode == 0 and "never stopped" in done.stderr, done.stderr


KEPT = """
import gc, sys, coord
coord.connect(sys.argv[1]).lock("singleton").acquire()
coord.connect(sys.argv[1]).config.put("workers/1", True, ephemeral=True)
gc.collect()
print("ready", flush=True)
sys.stdin.read()
"""


def test_an_unreferenced_client_keeps_its_locks_and_ephemeral_keys(address: str) -> None:
    """A program may hold a lock or an ephemeral key until it exits."""
    program = subprocess.Popen(
        [sys.executable, "-c", KEPT, address],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": search_path()},
    )
    assert program.stdout is not None and program.stdout.readline() == b"ready\n"
    with coord.connect(address) as client:
        # Long enough for the clients to close their sessions, if the garbage collector had stopped them.
        threading.Event().wait(0.5)
        assert client.lock("singleton").acquire(timeout=0) is None
        assert client.config["workers/1"]
        program.communicate()
        assert client.lock("singleton").acquire(timeout=MAX_WAIT)


CELL = "node = coord.Node('a', data_dir=path, registry=None); node.start(); node.config['runs'] = number"


def test_a_cell_of_a_notebook_is_run_again(tmp_path: Path) -> None:
    notebook = {"coord": coord, "path": tmp_path / "d"}
    for number in range(3):
        exec(CELL, notebook, {**notebook, "number": number})
    with coord.Node("a", data_dir=tmp_path / "d", registry=None) as node:
        assert node.config["runs"] == 2
        with pytest.raises(coord.IdentityError, match="in use by this process"):
            coord.Node("a", data_dir=tmp_path / "d", registry=None).start()
        assert node.config["runs"] == 2, "a node that is still referenced must keep running"


@pytest.mark.parametrize("act", [unreferenced.release, lambda one, place: unreferenced.stop_if_unreferenced(place)])
def test_a_signal_handler_may_release_a_coordinator_at_any_line(act: Callable[[object, str], object]) -> None:
    """The signal may arrive at any line of `unreferenced`."""
    one, count, wanted = threading.Event(), 0, 0

    def trace(frame: FrameType, event: str, argument: object) -> Any:
        nonlocal count
        count += event == "line" and frame.f_code.co_filename == unreferenced.__file__
        if count == wanted:
            sys.settrace(None)
            unreferenced.release(one, "/place")
        return trace

    while count == wanted:
        wanted, count = wanted + 1, 0
        unreferenced.keep(one, "/place", one.set)
        sys.settrace(trace)
        try:
            act(one, "/place")
        finally:
            sys.settrace(None)
    unreferenced.release(one, "/place")
    assert wanted > 3


FORGOTTEN = """
import gc, coord
from prometheus_client import CollectorRegistry, generate_latest
registry = CollectorRegistry()
for name in "ab":
    coord.Node(name, registry=registry).start()
gc.collect()
print(sum(line.startswith(b"coord_raft_is_leader{") for line in generate_latest(registry).splitlines()))
"""


def test_unreferenced_members_keep_running() -> None:
    done = subprocess.run(
        [sys.executable, "-c", FORGOTTEN],
        env={**os.environ, "PYTHONPATH": search_path()},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stdout == "2\n", done.stderr


def test_no_handle_can_be_pickled(tmp_path: Path) -> None:
    with coord.Node(registry=None) as node:
        for one in (node, node.config, node.lock("x"), node.lock("x").acquire(), node.election("e"), node.session):
            with pytest.raises(TypeError, match="belong to this process and cannot be pickled"):
                pickle.dumps(one)


BELOW = """
import ctypes, os, sys, time, coord
here = coord.open(data_dir=sys.argv[1], registry=None, on_fork=sys.argv[2])
# If another thread has asked for the interpreter, the child would wait for ever for it to take over.
sys.setswitchinterval(60)
here.config["x"] = 0
busy_until = time.monotonic() + 0.7  # coord's threads then wait for the GIL during the fork
while time.monotonic() < busy_until:
    pass
if not ctypes.PyDLL(None).fork():
    for ask in (lambda: here.config["x"], lambda: here.config.update("x", lambda x: x + 1)):
        try:
            print(ask(), flush=True)
        except coord.ForkedError:
            print("ForkedError", flush=True)
    os._exit(0)
os.wait()
here.stop()
"""


@pytest.mark.parametrize(("on_fork", "said"), [("attach", "0\n1\n"), ("raise", "ForkedError\nForkedError\n")])
def test_a_fork_from_c_is_detected(tmp_path: Path, on_fork: str, said: str) -> None:
    done = subprocess.run(
        [sys.executable, "-c", BELOW, str(tmp_path / "d"), on_fork],
        env={**os.environ, "PYTHONPATH": search_path()},
        capture_output=True,
        text=True,
        check=False,
        timeout=MAX_WAIT,
    )
    assert done.stdout == said, done.stderr


def test_tokens_rise_if_the_date_is_1970(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    """The date is 1970 at each start, but tokens still exceed those of this process's earlier groups."""
    real = time.time
    guard = coord.FenceGuard()
    for _ in range(2):
        since = real()
        monkeypatch.setattr(time, "time", lambda since=since: real() - since + 30)
        with coord.Node(registry=None) as node, node.lock("valve") as hold:
            guard.check("valve", hold.token)
    assert "The system date is 1970-01-01" in caplog.text
