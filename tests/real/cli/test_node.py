"""Tests for `coord node`: settings, signals, restarts and output."""

import os
import signal
import socket
import sys
import time
import urllib.request
from pathlib import Path
from unittest import mock

import pytest

from coord._backends.control.errors import CommandError
from coord._entry_points.node import Node
from support import command_line
from support.command_line import StartNode, environment, error_line, output, run
from support.fork_server import ForkedProcess
from support.ports import free_port
from support.waiting import MAX_WAIT

THREE = "a=tcp://127.0.0.1:1,b=tcp://127.0.0.1:2,c=tcp://127.0.0.1:3"


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        ((), "data_dir is missing"),
        (("-d", "{}/d", "--name", "x", "--peers", THREE, "--bind", "ipc:///a"), "peers does not name this member, 'x'"),
        (("-d", "{}/d", "--peers", THREE), "name is missing"),
        (("-d", "{}/d", "--name", "a", "--peers", THREE), "bind is missing"),
        (("-d", "{}/d", "--peers", "a=ipc:///a,a=ipc:///b"), "'a' is named twice"),
        (("-d", "{}/d", "--name", "a", "--bind", "tcp://0.0.0.0:7400"), "insecure"),
        (("-d", "{}/d", "--option", "heartbeat=1"), "heartbeat=1"),
        (("-d", "{}/d", "--control", "tcp://10.0.0.1:7400"), "anyone who connects has full access"),
    ],
)
def test_settings_that_are_refused(
    workdir: Path, arguments: tuple[str, ...], problem: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The settings are rejected before the command takes over its process, so it can run in this one.
    monkeypatch.setattr(command_line, "NEED_A_PROCESS", ())
    monkeypatch.setattr(Node, "start", mock.Mock(side_effect=CommandError("it was started")))
    assert problem in error_line(2, "node", *(argument.replace("{}", str(workdir)) for argument in arguments))
    assert not list(workdir.iterdir())


def test_an_invalid_data_directory_is_rejected() -> None:
    assert "/dev/null/d" in error_line(2, "node", "-d", "/dev/null/d")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_stops_the_node_cleanly(workdir: Path, start_node: StartNode, number: int) -> None:
    directory = workdir / "data"
    node = start_node("--data-dir", str(directory), "--name", "a")
    assert node.end(number) == 0
    assert node.errors == ""
    assert [line for line in node.lines if " runs: " in line] == [
        f"a runs: group coord, 1 member, control socket ipc://{directory}/control.sock"
    ]
    assert node.lines[-1] == "a has stopped"
    assert not (directory / "control.sock").exists()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux accepts a thread id in kill()")
def test_a_signal_that_another_thread_receives_stops_the_node(workdir: Path, start_node: StartNode) -> None:
    node = start_node("--data-dir", str(workdir / "data"))
    time.sleep(0.3)  # a main thread that is not blocked yet would notice the signal anyway
    threads = {int(name) for name in os.listdir(f"/proc/{node.process.pid}/task")} - {node.process.pid}
    os.kill(min(threads), signal.SIGTERM)
    assert node.wait() == 0


def test_the_node_serves_http_and_notifies_systemd(workdir: Path, start_node: StartNode) -> None:
    port = free_port()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(workdir / "notify"))
        systemd.settimeout(MAX_WAIT)
        start_node("-d", str(workdir / "data"), "--metrics", str(port), NOTIFY_SOCKET=str(workdir / "notify"))
        assert systemd.recv(100).startswith(b"READY=1\n")
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/readyz", timeout=MAX_WAIT) as answer:
        assert answer.read() == b"ok\n"


def test_data_survives_sigkill(workdir: Path, start_node: StartNode) -> None:
    at = ("--data-dir", str(workdir / "data"))
    node = start_node(*at)
    output("put", "k", "kept", *at)
    assert node.end(signal.SIGKILL) == -signal.SIGKILL
    assert (workdir / "data" / "control.sock").exists()
    assert "no member is listening" in error_line(1, "get", "k", "--linearizable", *at)
    node = start_node(*at)
    assert output("get", "k", *at) == "kept\n"
    assert node.end() == 0


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="limits of another process are Linux's")
def test_a_disk_failure_stops_the_node_with_the_reason(workdir: Path) -> None:
    import resource

    at = ("--data-dir", str(workdir / "data"))
    # The limit below would also apply to the output files of a `Process`, so this node writes to pipes.
    node = ForkedProcess("-m", "coord.cli", "node", *at, text=True, env=environment(), preload="coord.cli.commands")
    with node.stdin, node.stdout, node.stderr:
        try:
            assert any(" runs: " in line for line in node.stdout)
            # From here on, the node cannot write beyond the first byte of any file.
            resource.prlimit(node.pid, resource.RLIMIT_FSIZE, (1, 1))
            done = run("put", "k", "v", *at)
            assert done.returncode in (1, 5)
            assert node.wait() == 1
        finally:
            node.send_signal(signal.SIGKILL)
        errors = node.stderr.read()
    assert "coord: this member stopped because the disk failed" in errors
    assert "Traceback" not in errors
    assert not (workdir / "data" / "control.sock").exists()


def test_a_custom_control_address(workdir: Path, start_node: StartNode) -> None:
    address = f"tcp://127.0.0.1:{free_port()}"
    start_node("--data-dir", str(workdir / "data"), "--control", address)
    assert output("leader", "--control", address) == "node\n"


def test_a_control_address_that_is_taken(workdir: Path, start_node: StartNode) -> None:
    address = f"ipc://{workdir}/control"
    start_node("--data-dir", str(workdir / "data"), "--control", address)
    text = error_line(2, "node", "--data-dir", str(workdir / "other"), "--control", address)
    assert text.startswith(f"coord: control: another process listens on {address}")


def test_settings_from_a_config_file(workdir: Path, start_node: StartNode) -> None:
    path = workdir / "node.toml"
    path.write_text(f'name = "x"\ndata_dir = "{workdir}/data"\ngroup = "filed"\n[options]\npriority = 1\n')
    start_node("--config", str(path))
    assert output("status", "-d", f"{workdir}/data").startswith("group filed  leader x  quorum yes")


def test_another_members_directory_is_refused(workdir: Path, start_node: StartNode) -> None:
    directory = str(workdir / "data")
    assert start_node("--data-dir", directory, "--name", "a").end() == 0
    assert "'a'" in error_line(1, "node", "--data-dir", directory, "--name", "b")
