"""Tests for `coord lock` and the node's side of a hold: ordering, release, crashes and invalid requests."""

import json
import signal
import struct
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import msgpack
import pytest

import coord
from coord._backends.control import held_locks
from coord._backends.control.client import ControlClient, control_address
from coord._backends.control.errors import FAILED, TIMEOUT, USAGE, CommandError
from coord._backends.control.listener import Listener
from coord._backends.control.protocol import ConnectionClosed, FrameReader, receive_frame, send_frame
from coord._backends.control.server import CONNECTIONS_MAX, ControlServer
from coord._member.lease_file import read_leases
from coord._platform.clock import clock
from real.cli.holding import HOLD, HoldClient, Journal, LeaseProxy, is_gone, wait_until_gone
from support.command_line import Process, StartNode, error_line, in_parallel, output, parsed, run, run_forked
from support.waiting import MAX_WAIT, until

#: Short leases and matching election timeouts. `session_ttl` is still long enough for a busy machine.
SHORT = "heartbeat=0.05 election_timeout=[0.3,0.6] session_ttl=3.0"


def locks(*at: str) -> dict[str, dict[str, Any]]:
    return {lock["name"]: lock for lock in parsed("lock", "ls", *at)}


def wait_for_queue(name: str, length: int, *at: str) -> None:
    until(lambda: (locks(*at).get(name) or {"waiting": 0})["waiting"] == length, f"{length} waiters for {name!r}")


# Commands against one node.


@pytest.fixture(scope="module")
def at(shared_workdir: Path) -> Iterator[tuple[str, str]]:
    """The arguments that select the node."""
    directory = str(shared_workdir / "data")
    node = Process("node", "--data-dir", directory)
    node.wait_for(" runs: ")
    yield "--data-dir", directory
    assert node.end() == 0
    assert node.errors == ""


LockRun = Callable[..., Process]


@pytest.fixture
def hold() -> Iterator[LockRun]:
    """Start `coord lock run`. Commands that are still running after the test are killed."""
    started: list[Process] = []

    def start(*arguments: str) -> Process:
        started.append(Process("lock", "run", *arguments))
        return started[-1]

    yield start
    for process in started:
        process.end(signal.SIGKILL)


@pytest.fixture
def journal(workdir: Path) -> Journal:
    return Journal(workdir / "journal")


def test_commands_hold_a_lock_one_at_a_time_and_in_order(at: tuple[str, str], journal: Journal, hold: LockRun) -> None:
    first = hold("turns", *at, "--", *journal.command(0))
    begun = journal.wait_for("start")
    second = hold("turns", *at, "--", *journal.command(0))
    wait_for_queue("turns", 1, *at)
    assert first.end() == 0
    ended = journal.last(begun.pid)
    then = journal.wait_for("start", 2)
    assert ended.what == "term"
    assert ended.at < then.at
    assert begun.token < then.token
    assert second.end() == 0


def test_ls(at: tuple[str, str], journal: Journal, hold: LockRun) -> None:
    holder = hold("ls/a", *at, "--", *journal.command(0))
    token = journal.wait_for("start").token
    waiter = hold("ls/a", *at, "--", "true")
    wait_for_queue("ls/a", 1, *at)
    (lock,) = parsed("lock", "ls", "ls/", *at)
    (held,) = lock.pop("holders")
    assert lock == {"name": "ls/a", "mode": "exclusive", "permits": 1, "waiting": 1, "delayed_s": 0.0}
    assert held.pop("held_s") >= 0
    assert held.pop("lock_delay_s") > 0
    assert 0 < held.pop("revision") < held["token"]
    assert int(held.pop("session"), 16) > 0
    assert held.pop("pid") == (holder.process.pid if sys.platform == "linux" else None)
    assert held == {"owner": "node", "token": token, "slot": 0, "command": "coord lock run"}
    header, row = output("lock", "ls", "ls/", *at).splitlines()
    assert header.split()[:9] == ["NAME", "MODE", "PERMITS", "OWNER", "TOKEN", "SLOT", "HELD", "WAITING", "DELAYED"]
    assert row.index("coord lock run") == header.index("COMMAND")
    cells = row.split()
    assert [*cells[:6], *cells[7:9]] == ["ls/a", "exclusive", "1", "node", str(token), "0", "1", "-"]
    assert parsed("lock", "ls", "no/such/", *at) == []
    assert holder.end() == 0
    assert waiter.wait() == 0


def test_permits_and_shared_holders(at: tuple[str, str], journal: Journal, workdir: Path, hold: LockRun) -> None:
    permitted = [hold("two", "--permits", "2", *at, "--", *journal.command(0)) for _ in range(2)]
    journal.wait_for("start", 2)
    both = locks(*at)["two"]
    assert (both["mode"], both["permits"], sorted(holder["slot"] for holder in both["holders"])) == (
        "semaphore",
        2,
        [0, 1],
    )
    assert len(output("lock", "ls", "two", *at).splitlines()) == 3
    assert "permits" in error_line(2, "lock", "run", "two", "--no-wait", *at, "--", "true")
    assert "held by 'node' (token " in error_line(
        5, "lock", "run", "two", "--permits", "2", "--no-wait", *at, "--", "true"
    )
    readers = Journal(workdir / "readers")
    shared = [hold("many", "--shared", *at, "--", *readers.command(0)) for _ in range(2)]
    readers.wait_for("start", 2)
    assert (locks(*at)["many"]["mode"], len(locks(*at)["many"]["holders"])) == ("shared", 2)
    assert "held by" in error_line(5, "lock", "run", "many", "--no-wait", *at, "--", "true")
    assert [process.end() for process in permitted + shared] == [0] * 4


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        (("",), "lock name has 0 bytes"),
        (("election:x",), "is reserved for elections"),
        (("x", "--permits", "0"), "permits=0"),
        (("x", "--permits", "2", "--shared"), "shared"),
        (("x", "--priority", "5000"), "priority=5000"),
        (("x", "--lock-delay", "61"), "lock_delay"),
    ],
)
def test_invalid_arguments_are_rejected(at: tuple[str, str], options: tuple[str, ...], problem: str) -> None:
    assert problem in error_line(2, "lock", "run", *options, *at, "--", "true")


def test_a_long_name_is_shortened_as_in_a_program(at: tuple[str, str], alone: coord.Coordinator) -> None:
    name = "x" * 300
    short = alone.lock(name).name
    assert output("lock", "run", name, *at, "--", "true") == ""
    assert short in error_line(FAILED, "lock", "release", name, *at)


def test_wrong_usage(at: tuple[str, str]) -> None:
    for arguments in (
        ("lock",),
        ("lock", "run", "x", *at),
        ("lock", "run", "x", "--timeout", "1", "--no-wait", "true"),
    ):
        assert run(*arguments).returncode == 2


def test_a_waiter_that_is_killed_gives_up_its_place(at: tuple[str, str], journal: Journal, hold: LockRun) -> None:
    holder = hold("killed", *at, "--", *journal.command(0))
    journal.wait_for("start")
    waiter = hold("killed", *at, "--", "true")
    wait_for_queue("killed", 1, *at)
    waiter.end(signal.SIGKILL)
    wait_for_queue("killed", 0, *at)
    assert holder.end() == 0


def test_sigterm_releases_the_lock_without_a_delay(at: tuple[str, str], journal: Journal, hold: LockRun) -> None:
    holder = hold("told", *at, "--", *journal.command(0))
    pid = journal.wait_for("start").pid
    assert holder.end() == 0
    assert is_gone(pid)
    assert "told" not in locks(*at)
    assert run_forked("lock", "run", "told", "--no-wait", *at, "--", "true").returncode == 0


def test_waiting_prints_nothing_without_a_terminal(at: tuple[str, str], journal: Journal, hold: LockRun) -> None:
    holder = hold("quiet", *at, "--", *journal.command(0))
    journal.wait_for("start")
    waiter = hold("quiet", *at, "--", "true")
    wait_for_queue("quiet", 1, *at)
    assert holder.end() == 0
    assert waiter.wait() == 0
    assert waiter.errors == ""


# A node that stops, is killed or is paused.


def test_a_stopping_node_terminates_commands_first(
    workdir: Path, start_node: StartNode, journal: Journal, hold: LockRun
) -> None:
    at = ("--data-dir", str(workdir / "data"))
    node = start_node(*at)
    holder = hold("x", *at, "--", *journal.command(3))
    pid = journal.wait_for("start").pid
    waiter = hold("x", *at, "--", *journal.command(0))
    wait_for_queue("x", 1, *at)
    assert node.end() == 0
    assert is_gone(pid)
    assert journal.last(pid).what == "term"
    assert holder.wait() == 3
    assert "the member is being stopped" in holder.errors
    assert waiter.wait() == 1
    assert "the member is being stopped" in waiter.errors
    assert {record.pid for record in journal.records()} == {pid}


def test_a_command_that_ignores_sigterm_does_not_outlive_a_stopped_node(
    workdir: Path, start_node: StartNode, journal: Journal, hold: LockRun
) -> None:
    at = ("--data-dir", str(workdir / "data"))
    node = start_node(*at, COORD_OPTIONS=SHORT)
    holder = hold("x", *at, "--", *journal.command(-1))
    pid = journal.wait_for("start").pid
    assert node.end() == 0
    assert is_gone(pid)
    assert holder.wait() == 128 + signal.SIGKILL


@pytest.fixture
def proxy(workdir: Path) -> Iterator[LeaseProxy]:
    made = LeaseProxy(workdir, str(workdir / "data"))
    yield made
    made.close()


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_the_command_ends_within_its_lease_if_the_node_dies_or_hangs(
    workdir: Path, start_node: StartNode, journal: Journal, proxy: LeaseProxy, number: int, hold: LockRun
) -> None:
    node = start_node("--data-dir", str(workdir / "data"), COORD_OPTIONS=SHORT)
    holder = hold("x", *proxy.at, "--", *journal.command(-1))
    pid = journal.wait_for("start").pid
    node.process.send_signal(number)
    assert holder.wait() == 128 + signal.SIGKILL
    assert is_gone(pid)
    term = journal.wait_for("term")
    assert proxy.jeopardy_at <= term.at <= journal.last().at < proxy.ends_at
    assert "lock 'x' was at risk" in holder.errors


@pytest.mark.parametrize("delay", [(), ("--lock-delay", "0")])
def test_a_restarted_node_honours_earlier_leases(
    workdir: Path, start_node: StartNode, journal: Journal, proxy: LeaseProxy, delay: tuple[str, ...], hold: LockRun
) -> None:
    at = ("--data-dir", str(workdir / "data"))
    node = start_node(*at, COORD_OPTIONS=SHORT)
    holder = hold("x", *delay, *proxy.at, "--", *journal.command(-1))
    pid = journal.wait_for("start").pid
    node.end(signal.SIGKILL)
    start_node(*at, COORD_OPTIONS=SHORT)
    following = Journal(workdir / "following")
    after = hold("x", *at, "--", *following.command(0))
    assert following.wait_for("start").at >= proxy.ends_at
    assert is_gone(pid)
    assert holder.wait() == 128 + signal.SIGKILL
    assert after.end() == 0


def test_a_restarted_node_serves_requests_during_an_earlier_lease(
    workdir: Path, start_node: StartNode, journal: Journal, proxy: LeaseProxy, hold: LockRun
) -> None:
    at = ("--data-dir", str(workdir / "data"))
    node = start_node(*at, COORD_OPTIONS="session_ttl=60.0")
    holder = hold("x", *proxy.at, "--", *journal.command(0))
    journal.wait_for("start")
    node.end(signal.SIGKILL)
    start_node(*at, COORD_OPTIONS="session_ttl=60.0")
    output("put", "k", "v", *at)
    assert "its holder was lost, and the lock-delay ends in" in error_line(
        5, "lock", "run", "x", "--no-wait", *at, "--", "true"
    )
    assert clock() < proxy.ends_at
    assert holder.end() == 0


def test_without_a_quorum(workdir: Path) -> None:
    peers = {name: f"ipc://{workdir}/{name}.sock" for name in "abc"}
    with coord.Node("a", bind=peers["a"], peers=peers, data_dir=workdir / "data", registry=None):
        text = error_line(3, "lock", "run", "x", "--timeout", "0.2", "-d", str(workdir / "data"), "--", "true")
    assert text == "coord: lock 'x' was not granted in time: the group has no quorum"


# The control socket's `hold` operation, with the node in this process.


@pytest.fixture
def node() -> Iterator[coord.Node]:
    options = coord.Options(heartbeat=0.05, election_timeout=(0.3, 0.6), session_ttl=2.0)
    with coord.Node(registry=None, options=options) as member:
        yield member


@pytest.fixture
def server(node: coord.Node, workdir: Path) -> Iterator[ControlServer]:
    made = ControlServer(node, Listener(control_address(None, str(workdir))), str(workdir))
    yield made
    made.close(MAX_WAIT)


def test_the_message_sequence_of_a_hold(server: ControlServer, node: coord.Node) -> None:
    with HoldClient(server.address) as hold_client:
        kind, (what, token, sequencer) = hold_client.expect("held")
        assert (kind, what) == ("item", "held")
        assert node.check_sequencer(sequencer)
        assert f":{token}:" in sequencer
        before = clock()
        hold_client.expect("lease")
        first = hold_client.ends_at
        assert first - hold_client.jeopardy_at == pytest.approx(node.options.lease - node.options.jeopardy)
        assert first <= clock() + node.options.lease
        # Each renewal is reported, and extends the lease.
        for _ in range(3):
            hold_client.expect("lease")
            assert hold_client.ends_at > first
            first = hold_client.ends_at
        assert clock() > before
        send_frame(hold_client.socket, ["release"])
        assert hold_client.expect("done") == ["done", None]
        assert not node.check_sequencer(sequencer)
        # The connection can be reused.
        send_frame(hold_client.socket, [1, "hold", {**HOLD, "kind": "election", "value": "me"}])
        hold_client.expect("held")
        leader = node.election("x").leader()
        assert leader is not None
        assert (leader.name, leader.value) == ("node", "me")
        send_frame(hold_client.socket, ["release"])
        hold_client.expect("done")
        assert node.election("x").leader() is None
    assert server.dropped == 0


def test_a_waiter_can_cancel(server: ControlServer, node: coord.Node) -> None:
    with node.lock("x"), HoldClient(server.address) as hold_client:
        assert hold_client.expect("waiting") == ["item", ["waiting", "'node'"]]
        send_frame(hold_client.socket, ["release"])
        hold_client.expect("done")
        wait_for_waiters(node, 0)


def wait_for_waiters(node: coord.Node, count: int) -> None:
    until(lambda: len(node.lock("x").describe().waiting) == count, f"{count} waiters")


def test_the_lock_of_a_disconnected_client_is_held_until_its_lease_ends(
    server: ControlServer, node: coord.Node
) -> None:
    last_words = {"silent": b"", "nonsense": b"\0\0\0\1\1", "half": b"\0\0", "endless": b"\xff\xff\xff\xff"}
    with ExitStack() as asking:
        hold_clients = {name: asking.enter_context(HoldClient(server.address, name=name)) for name in last_words}
        for name, hold_client in hold_clients.items():
            hold_client.expect("held")
            hold_client.expect("lease")
            hold_client.socket.sendall(last_words[name])
        # In parallel, because each client reads until the node closes its connection, which can take a while.
        in_parallel(*(hold_client.end for hold_client in hold_clients.values()))
        for name, hold_client in hold_clients.items():
            granted = node.lock(name).acquire(timeout=MAX_WAIT)
            assert clock() >= hold_client.ends_at
            assert granted is not None
            granted.release()
    until(lambda: server.dropped == len(last_words) - 1, "all clients but the silent one are counted as dropped")
    until(lambda: read_leases(str(Path(server.address.path).parent)) == (0.0, 0.0), "no lease is stored")


def test_leases_are_stored_until_they_are_released(server: ControlServer, node: coord.Node) -> None:
    workdir = str(Path(server.address.path).parent)
    with HoldClient(server.address) as hold_client, HoldClient(server.address, name="y") as other:
        hold_client.expect("held")
        other.expect("held")
        for one in (hold_client, other):
            one.expect("lease")
            assert read_leases(workdir).until >= one.ends_at - 1e-3
        for one in (hold_client, other):
            assert read_leases(workdir).until > 0.0
            send_frame(one.socket, ["release"])
            one.expect("done")
    assert read_leases(workdir) == (0.0, 0.0)


def test_a_disconnected_waiter_leaves_the_queue(server: ControlServer, node: coord.Node) -> None:
    with node.lock("x"):
        with HoldClient(server.address) as hold_client:
            hold_client.expect("waiting")
            wait_for_waiters(node, 1)
        wait_for_waiters(node, 0)
        with HoldClient(server.address) as hold_client:
            hold_client.expect("waiting")
            hold_client.socket.sendall(b"nonsense")
            wait_for_waiters(node, 0)
    until(lambda: server.dropped == 1, "the invalid frame is counted")


def test_a_lost_hold_is_reported(server: ControlServer, node: coord.Node) -> None:
    with HoldClient(server.address) as hold_client:
        hold_client.expect("held")
        node.stop()
        assert hold_client.expect("lost") == ["item", ["lost", "closed"]]
        hold_client.expect("done")


def test_other_requests_are_served_at_the_limit_of_holds(
    server: ControlServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert held_locks.HOLDS_MAX < CONNECTIONS_MAX
    monkeypatch.setattr(held_locks, "HOLDS_MAX", 1)
    with HoldClient(server.address) as hold_client:
        hold_client.expect("held")
        with ControlClient(server.address) as client, pytest.raises(CommandError, match="try again later") as caught:
            list(client._request("hold", {**HOLD, "name": "y"}, MAX_WAIT))
        assert caught.value.code == FAILED
        with ControlClient(server.address) as client:
            assert client.call("status")["name"] == "node"
        send_frame(hold_client.socket, ["release"])
        hold_client.expect("done")


@pytest.mark.parametrize(
    ("more", "code", "problem"),
    [
        ({"kind": "key"}, USAGE, "kind must be 'lock' or 'election'"),
        ({"name": ""}, USAGE, "1 to 255"),
        ({"kind": "election", "name": "x" * 247}, USAGE, "1 to 246"),
        ({"kind": "election", "value": "x" * 5000}, USAGE, "value"),
        ({"kind": "election", "value": msgpack.Timestamp(1)}, USAGE, "cannot be stored"),
        ({"kind": "election", "lock_delay": float("nan")}, USAGE, "lock_delay"),
        ({"value": 1}, USAGE, "only for an election"),
        ({"permits": 1 << 40}, USAGE, "permits"),
        ({"priority": -(1 << 63)}, USAGE, "priority"),
        ({"lock_delay": -1}, USAGE, "lock_delay"),
    ],
)
def test_holds_that_are_refused(server: ControlServer, more: dict[str, Any], code: int, problem: str) -> None:
    with ControlClient(server.address) as client, pytest.raises(CommandError, match=problem) as caught:
        list(client._request("hold", {**HOLD, **more}, MAX_WAIT))
    assert caught.value.code == code
    assert server.dropped == 0


@pytest.mark.parametrize(
    "more",
    [
        {"kind": 1},
        {"name": b"x"},
        {"shared": 1},
        {"permits": True},
        {"priority": 1.5},
        {"lock_delay": "1"},
        {"wait": None},
        {"timeout": -1},
        {"timeout": float("nan")},
        {"more": 1},
    ],
)
def test_holds_that_are_malformed(server: ControlServer, more: dict[str, Any]) -> None:
    with HoldClient(server.address, **more) as hold_client, pytest.raises((ConnectionClosed, ConnectionError)):
        receive_frame(hold_client.socket)
    assert (server.served, server.dropped) == (0, 1)


def test_a_non_blocking_request_fails_immediately(server: ControlServer, node: coord.Node) -> None:
    with node.lock("x"), ControlClient(server.address) as client, pytest.raises(CommandError) as caught:
        list(client._request("hold", {**HOLD, "wait": False, "timeout": 30}, MAX_WAIT))
    assert caught.value.code == TIMEOUT
    assert "held by 'node'" in str(caught.value)


def test_many_locks_are_listed_in_pages(server: ControlServer, node: coord.Node) -> None:
    held = [node.lock(f"l/{number:03}").acquire() for number in range(45)]
    assert all(held)
    with ControlClient(server.address) as client:
        pages = list(client.stream("locks", reply_timeout=MAX_WAIT, prefix="l/"))
    assert [lock["name"] for page in pages for lock in page] == [f"l/{number:03}" for number in range(45)]
    assert max(len(page) for page in pages) <= 20
    assert json.dumps(pages)


def test_a_frame_is_a_length_followed_by_msgpack() -> None:
    data = msgpack.packb(["release"])
    assert FrameReader().feed(struct.pack(">I", len(data)) + data) == [["release"]]


def test_a_killed_holder_keeps_the_lock_no_longer_than_its_lease(
    workdir: Path, server: ControlServer, node: coord.Node, journal: Journal, hold: LockRun
) -> None:
    proxy = LeaseProxy(workdir, str(workdir))
    holder = hold("x", *proxy.at, "--", *journal.command(-1))
    pid = journal.wait_for("start").pid
    holder.end(signal.SIGKILL)
    wait_until_gone(pid)
    granted = node.lock("x").acquire(timeout=MAX_WAIT)
    assert granted is not None
    assert clock() >= proxy.ends_at
    proxy.close()
