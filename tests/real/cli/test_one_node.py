"""Input, output and member commands, against one real `coord node` process."""

import json
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.command_line import Process, environment, error_line, output, parsed, run
from support.waiting import MAX_WAIT

pytestmark = pytest.mark.quick


@pytest.fixture(scope="module")
def at(shared_workdir: Path) -> Iterator[tuple[str, str]]:
    """The arguments that select the node."""
    directory = str(shared_workdir / "data")
    node = Process("node", "--data-dir", directory)
    node.wait_for(" runs: ")
    yield "--data-dir", directory
    assert node.end() == 0
    # `test_hostile_bytes_do_not_stop_the_node` may have caused one warning. Only its first connection is logged.
    assert node.errors.count("\n") == node.errors.count("control: dropped a connection") <= 1


def test_values_that_are_json(at: tuple[str, str]) -> None:
    output("put", "json", '{"b": [1, 2.5, null, true, "é"]}', "--json", *at)
    assert json.loads(output("get", "json", *at)) == {"b": [1, 2.5, None, True, "é"]}
    output("delete", "json", *at)
    assert run("put", "json", "12", *at).returncode == 0
    assert parsed("get", "json", *at)["value"] == "12"
    assert "to int" in run("put", "json", "12", "--json", *at).stderr
    assert parsed("get", "json", *at)["value"] == 12
    assert "VALUE is not valid JSON" in error_line(2, "put", "json", "{", "--json", *at)
    assert "cannot be stored" in error_line(2, "put", "json", "NaN", "--json", *at)
    assert "does not fit in 64 bits" in error_line(2, "put", "json", str(1 << 70), "--json", *at)


def test_a_value_from_stdin(at: tuple[str, str]) -> None:
    output("put", "piped", "-", *at, stdin="two\nlines")
    assert output("get", "piped", *at) == "two\nlines\n"
    done = subprocess.run(
        [sys.executable, "-m", "coord.cli", "put", "bytes", "-", *at],
        input=b"\xff\x00",
        stdout=subprocess.PIPE,
        env=environment(),
        cwd="/",
        timeout=MAX_WAIT,
        check=True,
    )
    assert int(done.stdout)
    assert parsed("get", "bytes", *at)["value"] == {"$bytes": "/wA="}
    raw = subprocess.run(
        [sys.executable, "-m", "coord.cli", "get", "bytes", *at],
        stdout=subprocess.PIPE,
        env=environment(),
        cwd="/",
        timeout=MAX_WAIT,
        check=True,
    )
    assert raw.stdout == b"\xff\x00"


def test_a_key_with_a_ttl_expires(at: tuple[str, str]) -> None:
    output("put", "ttl/there", "x", *at)
    watch = Process("watch", "ttl/", "-o", "json", "--timeout", "30", *at)
    watch.wait_for("ttl/there")
    output("put", "ttl/k", "x", "--ttl", "2.5", *at)
    watch.wait_for('"delete"')
    assert watch.end(signal.SIGINT) == 0
    assert "ttl" in error_line(2, "put", "ttl/k", "x", "--ttl", "0", *at)


def test_watch_of_one_key(at: tuple[str, str]) -> None:
    output("put", "one/key2", "another", *at)
    watch = Process("watch", "one/key", "--exact", *at)
    revision = [output("put", key, "x", *at).strip() for key in ("one/key3", "one/key")][1]
    assert watch.wait_for("one/key") == f"{revision}  put  one/key = x"
    assert watch.end(signal.SIGINT) == 0


def test_status_members_leader(at: tuple[str, str]) -> None:
    lines = output("status", *at).splitlines()
    assert lines[0].startswith("group coord  leader node  quorum yes  commit ")
    header, row = (line.split() for line in lines[1:])
    assert header == ["NAME", "ROLE", "TERM", "ALIVE", "MATCH", "LAG", "APPLIED", "HASH", "ADDRESS", "HEALTH"]
    assert row[:4] == ["node", "leader", "1", "yes"]
    status = parsed("status", *at)
    assert (status["role"], status["quorum_ok"]) == ("leader", True)
    assert status["control"]["address"] == f"ipc://{at[1]}/control.sock"
    assert parsed("members", *at)[0]["name"] == "node"
    assert output("members", *at).splitlines()[1].split() == ["node", "yes", "-"]
    assert output("leader", *at) == "node\n"
    assert parsed("leader", *at) == {"leader": "node", "term": 1}


def test_transfer_fails_without_another_member(at: tuple[str, str]) -> None:
    assert "leadership was not handed over" in error_line(1, "transfer", *at)
    assert "'x' is not a member of the group" in error_line(2, "transfer", "x", *at)


def test_the_node_may_be_named_by_the_environment(at: tuple[str, str]) -> None:
    assert output("leader", COORD_DATA_DIR=at[1]) == "node\n"
    assert output("leader", COORD_CONTROL=f"ipc://{at[1]}/control.sock", COORD_DATA_DIR="/nowhere") == "node\n"
    assert "not both" in error_line(2, "leader", *at, "--control", "ipc:///x")
    assert "no member is listening at ipc:///nowhere/control.sock" in error_line(1, "leader", "-d", "/nowhere")


def test_a_closed_stdout_ends_a_watch_without_an_error_message(at: tuple[str, str]) -> None:
    output("put", "large", "x" * 60_000, *at)
    process = subprocess.Popen(
        [sys.executable, "-m", "coord.cli", "watch", "large", *at],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=environment(),
        cwd="/",
    )
    assert process.stdout is not None
    assert process.stdout.read(10)
    process.stdout.close()
    for number in range(3):
        output("put", "large", f"{number}" * 60_000, *at)
    assert process.wait(MAX_WAIT) == 1
    assert process.stderr is not None
    assert process.stderr.read() == b""
    process.stderr.close()


def test_hostile_bytes_do_not_stop_the_node(at: tuple[str, str]) -> None:
    for _ in range(3):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(f"{at[1]}/control.sock")
            connection.sendall(b"\x00\x00\x00\x02\x01\x01")
            assert connection.recv(1) == b""
    assert parsed("status", *at)["control"]["dropped"] == 3


def test_a_second_node_cannot_use_the_same_directory(at: tuple[str, str]) -> None:
    assert at[1] in error_line(1, "node", *at)


def test_the_log_of_a_running_node_can_be_verified(at: tuple[str, str]) -> None:
    assert run("wal", "verify", at[1]).returncode == 0
