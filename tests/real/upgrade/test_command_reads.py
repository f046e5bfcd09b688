"""This release's commands for the config map and for backups, with a running member of the previous release."""

import json
import signal
import tempfile
from contextlib import ExitStack

import pytest

from support.command_line import Process, error_line, output, parsed, run
from support.etcd_servers import Etcd
from support.ports import free_addresses
from support.releases import PREVIOUS, unpack


@pytest.fixture
def start(tmp_path_factory):
    """Return a function that starts a member of that release, and returns its process and the flags for it."""
    release = unpack(PREVIOUS, tmp_path_factory.getbasetemp())
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="coord-", dir="/tmp"))

        def start(name, peers):
            at = "-d", f"{directory}/{name}"
            listed = ",".join(f"{one}={address}" for one, address in peers.items())
            flags = "--name", name, "--bind", peers[name], "--peers", listed
            process = Process("node", *at, *flags, PYTHONPATH=str(release))
            stack.callback(process.end, signal.SIGKILL)
            process.wait_for(" runs: ")
            return process, at

        yield start


def test_reads_need_a_quorum_unless_they_are_local(start):
    peers = dict(zip("ab", free_addresses(), strict=False))
    _, at = start("a", peers)
    other, _ = start("b", peers)
    output("put", "k", "v", "--timeout=60", *at)
    output("put", "expiring", "v", "--ttl=1h", *at)
    output("put", "coord/counter/a", "1", "--json", *at)
    error_line(2, "put", "coord/counter/a", "text", *at)
    expected = {("get", "k"): "v\n", ("ls",): "expiring\nk\n", ("export",): '{\n  "k": "v"\n}\n'}
    assert {command: output(*command, *at) for command in expected} == expected
    other.end(signal.SIGKILL)
    for command, text in expected.items():
        done = run(*command, "--timeout=0.1", *at)
        assert done.returncode in (3, 5) and "pass --local" in done.stderr
        assert output(*command, "--local", *at) == text
    assert parsed("status", *at)["control"]["dropped"] == 0


def test_a_listed_group_can_be_saved_and_moved_and_is_then_not_read(start, tmp_path):
    peers = {"a": next(free_addresses())}
    member, at = start("a", peers)
    save = "snapshot", "save", str(tmp_path / "saved"), *at
    output("put", "k", "v", "--timeout=60", *at)
    assert output("register", "ls", "--timeout=60", *at) == ""
    output(*save)
    member.end()
    output(*save)
    start("a", peers)
    with Etcd(1, "--unsafe-no-fsync") as etcd:
        output("move", "--to", "env:ADDRESS", "--timeout=60", *at, ADDRESS=etcd.address)
    assert "has moved to" in error_line(1, "get", "k", *at)
    assert json.loads(run("export", "--local", *at).stdout) == {"k": "v"}
    output("register", "set", "n", "v", *at)
    assert "--without-registers" in error_line(1, *save)
