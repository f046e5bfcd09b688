"""An operator gets a warning if a job may resume although its session or its hold was ended.

Ending either also writes a marker key that stops the job from resuming. The operator may lack the permission for that.
"""

import pytest

import coord
from coord._consensus.security.keys import generate
from support.command_line import run
from support.node_group import STEADY
from support.ports import free_addresses


@pytest.fixture
def address():
    return next(free_addresses())


@pytest.fixture
def node(tmp_path, address):
    """Start a member whose clients may mark only the job "permitted"."""
    permissions = "admin read= lock= write=coord/ending/ write=coord/once-rests/permitted/"
    allowed = tmp_path / "allowed"
    allowed.touch(0o600)
    allowed.write_text(f"member a {generate(tmp_path / 'a')}\nclient * {generate(tmp_path / 'client')} {permissions}")
    keys = coord.Keys.load(tmp_path / "a", allowed)
    with coord.Node(
        "a", bind=address, peers={"a": address}, data_dir=None, keys=keys, options=STEADY, registry=None
    ) as node:
        yield node


@pytest.mark.parametrize("flags", [(), ("--keep-session",)])
@pytest.mark.parametrize(("lock", "warnings"), [("once:job", 1), ("once:permitted", 0), ("plain", 0)])
def test_a_command_warns_only_about_an_unmarked_job(node, address, tmp_path, flags, lock, warnings):
    node.lock(lock).acquire()
    keys = "--key", str(tmp_path / "client"), "--allowed", str(tmp_path / "allowed")
    done = run("lock", "release", lock, *flags, "--endpoints", address, *keys)
    assert (done.returncode, done.stderr.count("coord job cancel")) == (0, warnings), done.stderr


def test_end_session_warns_about_an_unmarked_job(node, address, tmp_path, caplog):
    node.lock("once:job").acquire()
    (holder,) = node.lock("once:job").describe().holders
    keys = coord.Keys.load(tmp_path / "client", tmp_path / "allowed")
    with coord.connect([address], keys=keys, options=STEADY, registry=None) as client:
        client.cluster.end_session(holder.session)
    assert caplog.text.count("coord job cancel") == 1
