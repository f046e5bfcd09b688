"""The control socket of an embedded member costs nothing before the first command, and leaks nothing."""

import logging
import os
import resource
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from coord._backends.control import operations
from coord._backends.control.client import ControlClient
from coord._backends.control.errors import CommandError
from coord._backends.control.listener import SOCKET, address_in, target_of
from coord._backends.control.protocol import receive_frame, send_frame
from coord._logs import logs
from coord._member.lease_file import read_leases
from coord._platform.clock import clock
from real.cli.holding import HoldClient
from support.command_line import error_line, output
from support.process_resources import coord_threads, needs_proc, open_files, run
from support.waiting import MAX_WAIT, until

#: How often a member starts and stops.
LIVES = int(os.environ.get("COORD_LIVES", "30"))
QUICK = {"heartbeat": 0.05, "election_timeout": (0.3, 0.6), "session_ttl": 3.0}

BEFORE_THE_FIRST = """
import sys, threading
import coord
def state():
    return sorted(thread.name for thread in threading.enumerate()), "coord.cli" in sys.modules
with coord.Node(registry=None):
    without = state()
with coord.Node(data_dir=sys.argv[1], registry=None):
    threads, imported = state()
assert [name for name in threads if name != "coord-sync"] == without[0], threads
assert not imported
"""


def test_until_the_first_command_there_is_no_thread_and_no_import(directory: str) -> None:
    done = run(BEFORE_THE_FIRST, f"{directory}/data")
    assert (done.returncode, done.stderr) == (0, "")


def dial(data_dir: str) -> socket.socket:
    """Return a connection to the control socket that has not sent anything."""
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(MAX_WAIT)
    connection.connect(target_of(address_in(data_dir)).sockaddr)
    return connection


@needs_proc
def test_many_restarts_leak_nothing(directory: str) -> None:
    """The member stops without a command, after a command, or while its first command is in flight."""
    data_dir = f"{directory}/data"

    def start_and_stop(number: int) -> None:
        with coord.Node(data_dir=data_dir, registry=None):
            if number % 3 == 1:
                assert output("leader", "-d", data_dir) == "node\n"
            elif number % 3 == 2:
                dial(data_dir).close()

    def data_files() -> list[str]:
        """Return the file names without the sequence numbers of log segments."""
        return sorted(name.partition("-")[0] for name in os.listdir(data_dir))

    for number in range(3):
        start_and_stop(number)
    files, names = open_files(), data_files()
    for number in range(LIVES):
        start_and_stop(number)
        until(lambda: coord_threads() == [], "the member's threads to end")
    assert open_files() == files
    assert data_files() == names
    assert SOCKET not in names


def test_commands_work_if_the_path_is_too_long_for_a_socket(directory: str) -> None:
    data_dir = f"{directory}/{'d' * 100}"
    with coord.Node(data_dir=data_dir, registry=None):
        assert output("leader", "-d", data_dir) == "node\n"


def test_the_member_runs_if_the_socket_cannot_be_created(directory: str, caplog: pytest.LogCaptureFixture) -> None:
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


def test_a_failed_start_logs_no_second_error(directory: str, caplog: pytest.LogCaptureFixture) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        peers = {"a": f"tcp://127.0.0.1:{taken.getsockname()[1]}", "b": f"ipc://{directory}/b"}
        with pytest.raises(coord.ConfigurationError, match="another process listens"):
            coord.Node("a", peers=peers, bind=peers["a"], data_dir=f"{directory}/data", registry=None).start()
    logs.flush(MAX_WAIT)
    assert [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR] == []


@pytest.fixture
def crowded() -> Iterator[None]:
    """Open more file descriptors than `select.select` supports."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard != resource.RLIM_INFINITY and hard < 2000:
        pytest.skip("platform: the limit on file descriptors is too low")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2000), hard))
    taken = [os.open(os.devnull, os.O_RDONLY) for _ in range(1100)]
    yield
    for descriptor in taken:
        os.close(descriptor)
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.usefixtures("crowded")
def test_an_application_with_many_connections_takes_commands(directory: str) -> None:
    data_dir = f"{directory}/data"
    with coord.Node(data_dir=data_dir, registry=None) as node, HoldClient(address_in(data_dir)) as asker:
        asker.expect("held")
        asker.expect("lease")
        send_frame(asker.socket, ["release"])
        asker.expect("done")
        node.config["k"] = 1
        with ControlClient(address_in(data_dir)) as client:
            watching = client.stream("watch", prefix="", from_revision=None, initial=True)
            assert next(watching)["key"] == "k"


def test_a_member_whose_disk_failed_takes_no_commands(directory: str) -> None:
    """Even if it has never received a command, it must not leave callers waiting."""
    data_dir = f"{directory}/data"
    with coord.Node(data_dir=data_dir, registry=None) as node:
        loop = node._caller.running_loop()
        loop.post(lambda: loop.engine.fail(coord.StorageError("the disk failed")))
        until(lambda: not Path(data_dir, SOCKET).exists(), "the control socket to be removed")
        assert "no member is listening" in error_line(1, "leader", "-d", data_dir)


def test_stop_answers_or_closes_requests_in_flight(directory: str) -> None:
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
        until(lambda: coord_threads().count("coord-control-request") == 3, "a thread for each of the three connections")
        until(lambda: len(node._caller.running_loop().engine.numbering), "the write")
        node.stop(timeout=2.0)
        until(lambda: coord_threads() == [], "the member's threads to end")
        assert silent.recv(1) == b""
    for thread in asking:
        thread.join(MAX_WAIT)
    assert said == ["member 'a' has been stopped"] * 2


@pytest.mark.parametrize("delay", [None, 0.0])
def test_the_lease_of_a_supervised_program_outlasts_a_stop(directory: str, delay: float | None) -> None:
    """The program ignores the request to exit. `stop` does not wait for it, and its lock is not granted early."""
    data_dir, options = f"{directory}/data", coord.Options(**QUICK)
    node = coord.Node(data_dir=data_dir, options=options, registry=None).start()
    with HoldClient(address_in(data_dir), lock_delay=delay) as asker:
        asker.expect("held")
        asker.expect("lease")
        node.stop(timeout=0.1)
        until(lambda: coord_threads() == [], "the member's threads to end")
        # The last notification reports the loss. A request to exit may precede it.
        words = []
        while (answer := receive_frame(asker.socket))[0] != "done":
            words.append(answer[1][0])
        assert words[-1] == "lost"
        assert read_leases(data_dir).until >= asker.ends_at - 1e-3
        with coord.Node(data_dir=data_dir, options=options, registry=None) as again:
            hold = again.lock("x").acquire(timeout=MAX_WAIT)
            assert hold is not None
            assert clock() >= asker.ends_at


def test_saving_a_large_state_yields_the_gil(directory: str, monkeypatch: pytest.MonkeyPatch) -> None:
    pauses: list[bool] = []
    monkeypatch.setattr(operations, "yield_gil", lambda: pauses.append(True))
    with coord.Node(data_dir=f"{directory}/data", registry=None) as node:
        for part in range(3):
            with node.config.transaction() as changes:
                for number in range(100):
                    changes.put(f"{part}/{number}", number)
        output("snapshot", "save", f"{directory}/saved", "-d", f"{directory}/data")
    assert pauses
