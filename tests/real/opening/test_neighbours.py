"""Members on one machine, with separate directories. When one is killed, the others release its locks immediately."""

import os
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import coord
from coord._backends.control.listener import address_in
from coord._consensus.machine import command_checks, commands
from coord._consensus.raft.batch import ENTRY_OVERHEAD_BYTES
from coord._consensus.storage.directory import open_directory
from coord._consensus.wire.frame import Identity
from coord._consensus.wire.peer_messages import MemberAlive
from coord._host.processes import ProcessRegistry, this_process
from coord._member.clients.dead_owners import CLIENTS, DeadOwners
from coord._member.lease_file import LeaseFile
from coord._member.replica import member_of
from coord._platform.clock import clock
from real.cli.holding import HoldClient
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until

#: Sessions outlast the test, so only a neighbour can release a lock.
OPTIONS = coord.Options(wal_segment_bytes=64 << 10, session_ttl=5 * MAX_WAIT, default_timeout=MAX_WAIT)

MEMBER = """
import ast, sys, coord
make, settings, ttl, lock = sys.argv[1], ast.literal_eval(sys.argv[2]), float(sys.argv[3]), sys.argv[4]
options = coord.Options(wal_segment_bytes=65536, session_ttl=ttl)
here = coord.open(**settings, options=options) if make == "open" else coord.Node(**settings, options=options).start()
if lock:
    here.lock(lock).acquire()
print("ready", flush=True)
sys.stdin.read()
"""

Killed = Callable[..., None]


class Neighbours:
    """Runs members b and c in this process. Member a, which the tests kill, runs in a subprocess."""

    def __init__(self, directory: Path, stack: ExitStack, options: coord.Options) -> None:
        self.directory = directory
        self.peers = dict(zip("abc", free_addresses(), strict=False))
        self.nodes = [
            stack.enter_context(coord.Node(name, **self.settings(name), registry=None, options=options))
            for name in "bc"
        ]

    def settings(self, name: str) -> dict[str, object]:
        return {"bind": self.peers[name], "peers": self.peers, "data_dir": str(self.directory / name)}

    def start(self, make: str, lock: str = "", ttl: float = 5 * MAX_WAIT) -> subprocess.Popen[bytes]:
        settings = repr({"name": "a", "registry": None, **self.settings("a")})
        child = subprocess.Popen([sys.executable, "-c", MEMBER, make, settings, str(ttl), lock], stdin=-1, stdout=-1)
        assert child.stdout is not None and child.stdout.readline() == b"ready\n"
        until(lambda: all("a" in self._known(node) for node in self.nodes), "b and c know a's process")
        return child

    @staticmethod
    def _known(node: coord.Node) -> dict[str, object]:
        loop = node._caller.running_loop()
        return dict(loop.call(lambda: dict(member_of(loop).service.dead_owners._neighbours), MAX_WAIT))


@pytest.fixture
def short_directory() -> Iterator[Path]:
    """A Unix socket's path has 107 bytes at most."""
    with tempfile.TemporaryDirectory(prefix="coord-") as path:
        yield Path(path)


@pytest.mark.parametrize("make", ["Node", "open"])
def test_the_lock_of_a_killed_member_is_released(short_directory: Path, make: str) -> None:
    """With `open`, the holder is a client, which only the dead member's directory lists."""
    with ExitStack() as stack:
        neighbours = Neighbours(short_directory, stack, OPTIONS)
        child = neighbours.start(make, "nightly")
        waiter = neighbours.nodes[0].lock("nightly")
        assert waiter.acquire(blocking=False) is None
        child.kill()
        child.communicate()
        assert waiter.acquire(timeout=MAX_WAIT), "no neighbour released the dead member's lock"


def test_a_programs_lock_is_kept_until_its_lease_expires(short_directory: Path) -> None:
    """There is no lock-delay, so only the lease protects the program."""
    with ExitStack() as stack:
        neighbours = Neighbours(short_directory, stack, replace(OPTIONS, session_ttl=6.0))
        child = neighbours.start("Node", ttl=6.0)
        program = stack.enter_context(HoldClient(address_in(str(short_directory / "a")), name="nightly", lock_delay=0))
        program.expect("held")
        program.expect("lease")
        child.kill()
        child.communicate()
        program.end()
        assert neighbours.nodes[0].lock("nightly").acquire(timeout=MAX_WAIT)
        assert clock() >= program.ends_at


# ---------------------------------------------------------------------------------------------------------------------
# The reaction of a member to a neighbour's death.

OWN = this_process()
HERE = Identity("b", 2, 7, 9)
SESSION = 0xABCD


class Witness:
    """A `DeadOwners` with a fake member."""

    def __init__(self) -> None:
        self.proposed: list[bytes] = []
        self.sessions = {"a": SESSION}
        self.replica: Any = SimpleNamespace(
            identity=HERE,
            now=clock(),
            options=coord.Options(),
            core=SimpleNamespace(leader="b", others=["a"], membership=SimpleNamespace(has=lambda *member: True)),
            machine=SimpleNamespace(
                session_of=lambda owner: self.sessions.get(owner, 0),
                sessions=defaultdict(lambda: SimpleNamespace(requests={})),
                protocol=2,
            ),
            outbox=SimpleNamespace(add=self.proposed.append),
        )
        deaths: Any = SimpleNamespace(
            is_running=lambda process: True, watch=lambda process: None, unwatch=print, polled=()
        )
        self.owners = DeadOwners(self.replica)
        self.owners.watch(deaths, lambda task: task()(), None, int)

    def sees_die(self, directory: Path | str, incarnation: int = 1) -> None:
        assert OWN is not None
        process = OWN._replace(pid=1 << 22)
        message = MemberAlive(0, SESSION, process.pid, process.started, f"{process.host} {directory}")
        self.owners.member_alive(HERE._replace(name="a", incarnation=incarnation), message)
        self.owners.on_process_death(process)


@pytest.fixture
def left(tmp_path: Path) -> Path:
    """The data directory that member a has left behind, with incarnation 1."""
    directory = open_directory(str(tmp_path / "a"), group="coord", name="a", fingerprint=7, mint=lambda: 1)
    directory.close()
    return tmp_path / "a"


def test_the_session_of_the_dead_member_is_closed(left: Path) -> None:
    witness = Witness()
    witness.sees_die(left)
    (entry,) = witness.proposed
    assert command_checks.decode(entry[ENTRY_OVERHEAD_BYTES:])[:2] == (commands.CLOSE_SESSION, SESSION)


def test_the_session_of_the_restarted_member_stays_open(left: Path) -> None:
    witness = Witness()
    witness.sessions["a"] = SESSION + 1
    witness.sees_die(left)
    assert not witness.proposed


def test_nothing_is_closed_if_the_lease_file_is_unreadable(left: Path, tmp_path: Path) -> None:
    witness = Witness()
    for directory, incarnation in ((left, 2), (tmp_path / "gone", 1), ("no\0path", 1), ("", 1)):
        witness.sees_die(directory, incarnation)
    os.symlink(tmp_path / "nowhere", left / "control.leases")
    witness.sees_die(left)
    assert not witness.proposed


def test_the_session_is_closed_only_after_the_leases_expire(left: Path) -> None:
    witness = Witness()
    promises, ends_at = LeaseFile(str(left)), clock() + MAX_WAIT
    promises.write(ends_at, 0.0)
    promises.close()
    witness.sees_die(left)
    assert not witness.proposed
    witness.replica.now = ends_at - 0.1
    witness.owners.housekeep()
    assert not witness.proposed
    witness.replica.now = ends_at + 0.1
    witness.owners.housekeep()
    assert len(witness.proposed) == 1


def test_the_clients_of_the_dead_member_are_watched(left: Path) -> None:
    """A member's name in the registry does not identify one process, so its session stays open."""
    assert OWN is not None
    dead = OWN._replace(pid=(1 << 22) - 1)
    registry = ProcessRegistry(str(left / CLIENTS))
    for owner in ("web~1", "c"):
        registry.add(owner, dead)
    witness = Witness()
    witness.sessions = {"web~1": 5, "c": 6}
    witness.sees_die(left)
    assert not witness.proposed
    witness.owners.on_process_death(dead)
    assert [command_checks.decode(entry[ENTRY_OVERHEAD_BYTES:])[1] for entry in witness.proposed] == [5]
