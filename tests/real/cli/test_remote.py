"""Tests for `--endpoints`, which runs commands from a machine that has no member."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from coord.cli.connection import in_process
from support.command_line import Process, error_line, output
from support.ports import free_addresses


@pytest.fixture
def address() -> str:
    return next(free_addresses())


@pytest.fixture
def node(address: str) -> Iterator[coord.Node]:
    with coord.Node("a", bind=address, peers={"a": address}, data_dir=None, group="orders", registry=None) as node:
        yield node


def test_a_killed_command_keeps_its_lock_even_on_a_members_machine(node: coord.Node, address: str) -> None:
    """The lease must expire first, because the program may briefly outlive the command."""
    at = ("--endpoints", address, "--group", "orders")
    command = Process("lock", "run", "kept", *at, "--", "sh", "-c", "echo on; exec sleep 600")
    command.wait_for("on")
    command.end(signal.SIGKILL)
    assert node.lock("kept").acquire(timeout=1) is None


def test_conflicting_flags_and_unreachable_endpoints_are_errors(
    node: coord.Node, address: str, workdir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    at = ("--endpoints", address, "--group", "orders")
    assert "--endpoints cannot be combined with --data-dir" in error_line(2, "get", "k", *at, "-d", str(workdir))
    monkeypatch.setattr(in_process, "_START_SECONDS_MIN", 0.5)
    absent = next(free_addresses())
    assert absent in error_line(3, "get", "k", "--endpoints", absent, "--timeout", "0")


def test_with_keys(address: str, workdir: Path) -> None:
    key = str(workdir / "key")
    output("keygen", key)
    with coord.Node(
        "a", bind=address, peers={"a": address}, data_dir=None, keys=coord.Keys.load(key), registry=None
    ) as node:
        node.config["k"] = "secret"
        assert output("get", "k", "--endpoints", address, "--key", key) == "secret\n"
        assert "only one end of the connection has keys" in error_line(1, "get", "k", "--endpoints", address)
