"""`coord move` in a group that has processes of the previous release."""

import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack

import pytest

import coord
from support.command_line import Process, environment, error_line, output
from support.etcd_servers import Etcd
from support.node_group import STEADY
from support.ports import free_addresses
from support.releases import PREVIOUS, unpack
from support.waiting import MAX_WAIT, until

pytestmark = pytest.mark.slow

WORKER = """
import sys, coord
with coord.open(data_dir=sys.argv[1], registry=None) as here:
    here.on_leader(lambda leadership: print("leads", flush=True) or leadership.stopping.wait())
    sys.stdin.read()
"""


@pytest.fixture
def release(tmp_path_factory):
    return str(unpack(PREVIOUS, tmp_path_factory.getbasetemp()))


@pytest.fixture
def directory():
    with tempfile.TemporaryDirectory(prefix="coord-", dir="/tmp") as directory:
        yield directory


@pytest.fixture
def etcd():
    with Etcd(1, "--unsafe-no-fsync") as etcd:
        yield etcd


def test_an_older_leader_is_named_and_awaited(release, directory, etcd):
    move = "move", "--to", etcd.address, "-d", directory, "--timeout=60"
    with coord.open(data_dir=directory, options=STEADY, registry=None) as here:
        with subprocess.Popen(
            [sys.executable, "-c", WORKER, directory],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd="/",
            env=environment(PYTHONPATH=release),
        ) as worker:
            assert worker.stdout.readline() == "leads\n"
            (holder,) = here._caller.view.lock("election:leader").holders
            assert str(worker.pid) in holder.owner
            error = error_line(5, *move, "--wait=0")
            assert "lock 'election:leader' (held by " in error and str(worker.pid) in error
            output(*move, "--undo")
            assert here._caller.view.lock("election:leader").holders == [holder]
        assert worker.returncode == 0
        assert "has moved" in output(*move)


def test_a_worker_that_has_attached_to_an_older_closed_member_leads_after_an_undo(release, directory, etcd):
    address = next(iter(free_addresses()))
    move = "move", "--to", etcd.address, "-d", directory, "--timeout=60"
    with ExitStack() as stack:
        flags = "--name", "a", "--bind", address, "--peers", f"a={address}"
        member = Process("node", "-d", directory, *flags, PYTHONPATH=release)
        stack.callback(member.end, signal.SIGKILL)
        member.wait_for(" runs: ")
        with coord.Client(address, options=STEADY) as holder, holder.lock("l"):
            assert "lock 'l' (held by " in error_line(5, *move, "--wait=0")
        client = stack.enter_context(coord.Client(address, options=STEADY))
        with pytest.raises(coord.Moved):
            client.config["k"] = 1
        output(*move, "--undo")
        terms = []
        client.on_leader(lambda leadership: terms.append(leadership) or leadership.stopping.wait(MAX_WAIT))
        until(lambda: terms, "the worker leads")
        client.config["k"] = 1
        assert not terms[0].stopping.is_set()
