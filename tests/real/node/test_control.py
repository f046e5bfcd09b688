"""A member within an application takes commands: at no cost before the first one comes, and leaves nothing behind."""

from __future__ import annotations

import logging
import os
import resource
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from cli.harness import complaint, output
from cli.holding import Asker
from coord.control import operations
from coord.control.client import ControlClient
from coord.control.errors import CommandError
from coord.control.listener import SOCKET, address_in, target_of
from coord.control.protocol import receive_frame, send_frame
from coord.member.promised_leases import promised
from coord.system.clock import clock
from node.test_lifecycle import coord_threads, needs_proc, open_files, run
from support.waiting import MAX_WAIT, until

#: How often a member starts and stops.
LIVES = int(os.environ.get("COORD_LIVES", "30"))
QUICK = {"heartbeat": 0.05, "election_timeout": (0.3, 0.6), "session_ttl": 3.0}

BEFORE_THE_FIRST = """
import sys, threading
import coord
def told():
    return sorted(thread.name for thread in threading.enumerate()), "coord.cli" in sys.modules
with coord.Node(registry=None):
    without = told()
with coord.Node(data_dir=sys.argv[1], registry=None):
    threads, imported = told()
assert [name for name in threads if name != "coord-sync"] == without[0], threads
assert not imported
"""


def test_until_the_first_command_there_is_no_thread_and_no_import(directory: str) -> None:
    done = run(BEFORE_THE_FIRST, f"{directory}/data")
    assert (done.returncode, done.stderr) == (0, "")


def dial(data_dir: str) -> socket.socket:
    """A connection that says nothing yet."""
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(MAX_WAIT)
    connection.connect(target_of(address_in(data_dir)).sockaddr)
    return connection


@needs_proc
def test_nothing_is_left_after_many_lives(directory: str) -> None:
    """Whether commands came or not, and also when the member stops while the first one is on its way."""
    data_dir = f"{directory}/data"

    def live(number: int) -> None:
        with coord.Node(data_dir=data_dir, registry=None):
            if number % 3 == 1:
                assert output("leader", "-d", data_dir) == "node\n"
            elif number % 3 == 2:
                dial(data_dir).close()

    def data_files() -> list[str]:
        """Those of the log are numbered on."""
        return sorted(name.partition("-")[0] for name in os.listdir(data_dir))

    for number in range(3):
        live(number)
    files, names = open_files(), data_files()
    for number in range(LIVES):
        live(number)
        until(lambda: coord_threads() == [], "the end of its threads")
    assert open_files() == files
    assert data_files() == names
    assert SOCKET not in names


def test_a_path_too_long_for_a_socket_takes_commands(directory: str) -> None:
    data_dir = f"{directory}/{'d' * 100}"
    with coord.Node(data_dir=data_dir, registry=None):
        assert output("leader", "-d", data_dir) == "node\n"


def test_where_no_socket_can_be_the_member_runs_all_the_same(directory: str, caplog: pytest.LogCaptureFixture) -> None:
    place = Path(directory, "d")
    coord.Node(data_dir=place, registry=None).start().stop()
    caplog.clear()
    (place / SOCKET).write_text("mine")
    with coord.Node(data_dir=place, registry=None) as node:
        node.config["k"] = 1
    (record,) = [record for record in caplog.records if record.levelno >= logging.WARNING]
    assert record.name == "coord.host"
    assert record.getMessage().startswith("node: the coord command cannot reach this member: control: ")
    assert "is not a socket" in record.getMessage()
    assert (place / SOCKET).read_text() == "mine"


@pytest.fixture
def crowded() -> Iterator[None]:
    """This process has more descriptors than `select.select` takes."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard != resource.RLIM_INFINITY and hard < 2000:
        pytest.skip("this process may not have so many")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2000), hard))
    taken = [os.open(os.devnull, os.O_RDONLY) for _ in range(1100)]
    yield
    for descriptor in taken:
        os.close(descriptor)
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.usefixtures("crowded")
def test_an_application_with_many_connections_takes_commands(directory: str) -> None:
    data_dir = f"{directory}/data"
    with coord.Node(data_dir=data_dir, registry=None) as node, Asker(address_in(data_dir)) as asker:
        asker.hear("held")
        asker.hear("lease")
        send_frame(asker.socket, ["release"])
        asker.hear("done")
        node.config["k"] = 1
        with ControlClient(address_in(data_dir)) as client:
            watching = client.stream("watch", prefix="", from_revision=None, initial=True)
            assert next(watching)["key"] == "k"


def test_a_member_whose_disk_failed_takes_no_commands(directory: str) -> None:
    """One that nobody has asked before: it must not leave askers waiting."""
    data_dir = f"{directory}/data"
    with coord.Node(data_dir=data_dir, registry=None) as node:
        loop = node._caller.running_loop()
        loop.post(lambda: loop.engine.fail(coord.StorageError("the disk failed")))
        until(lambda: not Path(data_dir, SOCKET).exists(), "the end of its socket")
        assert "no node is listening" in complaint(1, "leader", "-d", data_dir)


def test_a_stop_answers_or_ends_what_is_under_way(directory: str) -> None:
    data_dir = f"{directory}/data"
    peers = {name: f"ipc://{directory}/{name}" for name in "abc"}
    node = coord.Node("a", bind=peers["a"], peers=peers, data_dir=data_dir, registry=None).start()
    said: list[str] = []

    def ask(operation: str, **arguments: object) -> None:
        with ControlClient(address_in(data_dir)) as client, pytest.raises(CommandError) as caught:
            client.call(operation, 100.0, key="k", **arguments)
        said.append(str(caught.value))

    asking = [
        threading.Thread(target=ask, args=("get",), kwargs={"linearizable": True}),
        threading.Thread(target=ask, args=("put",), kwargs={"value": 1, "revision": None, "ttl": None}),
    ]
    with dial(data_dir) as silent:
        for thread in asking:
            thread.start()
        until(lambda: coord_threads().count("coord-control-request") == 3, "all of them")
        until(lambda: len(node._caller.running_loop().engine.numbering), "the write")
        node.stop(timeout=2.0)
        until(lambda: coord_threads() == [], "the end of its threads")
        assert silent.recv(1) == b""
    for thread in asking:
        thread.join(MAX_WAIT)
    assert said == ["member 'a' has been stopped"] * 2


@pytest.mark.parametrize("delay", [None, 0.0])
def test_what_programs_may_still_use_outlasts_a_stop(directory: str, delay: float | None) -> None:
    """One that does not end when it is told to. The stop does not wait for it, and nobody is granted its lock."""
    data_dir, options = f"{directory}/data", coord.Options(**QUICK)
    node = coord.Node(data_dir=data_dir, options=options, registry=None).start()
    with Asker(address_in(data_dir), lock_delay=delay) as asker:
        asker.hear("held")
        asker.hear("lease")
        node.stop(timeout=0.1)
        until(lambda: coord_threads() == [], "the end of its threads")
        # It was told to end, if there was time for that, and that it is over.
        words = []
        while (answer := receive_frame(asker.socket))[0] != "done":
            words.append(answer[1][0])
        assert words[-1] == "lost"
        assert promised(data_dir).until >= asker.ends_at - 1e-3
        with coord.Node(data_dir=data_dir, options=options, registry=None) as again:
            hold = again.lock("x").acquire(timeout=MAX_WAIT)
            assert hold is not None
            assert clock() >= asker.ends_at


def test_saving_a_large_state_lets_others_go_on(directory: str, monkeypatch: pytest.MonkeyPatch) -> None:
    pauses: list[bool] = []
    monkeypatch.setattr(operations, "breathe", lambda: pauses.append(True))
    with coord.Node(data_dir=f"{directory}/data", registry=None) as node:
        for part in range(3):
            with node.config.transaction() as changes:
                for number in range(100):
                    changes.put(f"{part}/{number}", number)
        output("snapshot", "save", f"{directory}/saved", "-d", f"{directory}/data")
    assert pauses
