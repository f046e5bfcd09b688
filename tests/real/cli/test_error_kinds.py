"""Commands decide by the kind of a member's error, even if the member or the command is of the previous release."""

import subprocess
import sys
from contextlib import contextmanager

import pytest

from coord._backends.control.client import ControlClient, control_address
from coord._backends.control.errors import FAILED, CommandError
from coord.errors import ErrorKind
from support.checkout import ROOT
from support.command_line import environment, run_process
from support.releases import PREVIOUS, unpack
from support.slow import slow_except
from support.waiting import MAX_WAIT

#: A member without history. Its control socket stays open even if the member is stopped.
MEMBER = f"""
import sys
import coord
from coord._backends.control.client import control_address
from coord._backends.control.listener import Listener
from coord._backends.control.server import ControlServer
from coord._consensus.machine.history import ChangeHistory

ChangeHistory.since = lambda self, after: None
with coord.Node(registry=None) as node:
    node.config.put("k", "old", timeout={MAX_WAIT})
    server = ControlServer(node, Listener(control_address(sys.argv[1], None)))
    if sys.argv[2] == "True":
        node.stop()
    print(coord.__file__, flush=True)
    sys.stdin.read()
    server.close({MAX_WAIT})
"""
PUT = {"key": "k", "value": 1, "revision": 0, "ttl": None, "timeout": MAX_WAIT}
#: For each kind, a command that provokes it and the request of that command.
FAILURES = {
    ErrorKind.CLOSED: ("delete k", "delete", {"key": "k", "revision": None, "timeout": MAX_WAIT}),
    ErrorKind.COMPARISON_FAILED: ("put k v --if-revision 0", "put", PUT),
    ErrorKind.COMPACTED: ("watch --from-revision 1", "watch", {"prefix": "", "from_revision": 1, "initial": False}),
}


@pytest.fixture
def old_release(tmp_path_factory):
    return unpack(PREVIOUS, tmp_path_factory.getbasetemp())


@contextmanager
def member(release, workdir, *, is_stopped=False):
    """Run a member from the source in `release`, and yield its control address."""
    address = f"ipc://{workdir}/control"
    command = [sys.executable, "-c", MEMBER, address, str(is_stopped)]
    env = environment(PYTHONPATH=str(release))
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=env, cwd="/") as child:
        assert child.stdout.readline().startswith(str(release))
        yield address


@pytest.mark.parametrize("kind", slow_except([ErrorKind.CLOSED], FAILURES))
@pytest.mark.parametrize("is_old", [True, False])
def test_a_command_gets_the_kind_from_either_release(workdir, old_release, is_old, kind):
    _, operation, arguments = FAILURES[kind]
    with (
        member(old_release if is_old else ROOT, workdir, is_stopped=kind == ErrorKind.CLOSED) as address,
        ControlClient(control_address(address, None)) as client,
        pytest.raises(CommandError) as caught,
    ):
        list(client.stream(operation, reply_timeout=MAX_WAIT, **arguments))
    assert (caught.value.code, caught.value.kind) == (FAILED, kind)


@pytest.mark.parametrize("kind", slow_except([ErrorKind.COMPACTED], FAILURES))
def test_a_command_of_the_previous_release_reports_the_error(workdir, old_release, kind):
    with member(ROOT, workdir, is_stopped=kind == ErrorKind.CLOSED) as address:
        done = run_process(*FAILURES[kind][0].split(), "--control", address, PYTHONPATH=str(old_release))
    assert done.returncode == FAILED
    assert done.stderr.startswith("coord: ") and "Traceback" not in done.stderr
