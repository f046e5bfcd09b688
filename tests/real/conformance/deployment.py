"""Starts the group behind an entry point, and creates coordinators for it."""

import itertools
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path

import pytest

import coord
from coord._backends.control.client import ControlClient, control_address
from coord._backends.etcd import kv
from coord._consensus.machine import commands
from coord._consensus.raft.batch import encode_entry
from coord._consensus.security.keys import generate
from coord._consensus.storage.disk import BUSY_WRITES
from coord._coordinator.coordinator import backend_of
from coord._features.calls.caller import caller_of
from coord.cli.locks.session import sessions
from real.conformance.blocking import Blocking
from real.conformance.entry_points import EntryPoint
from support.etcd_servers import Etcd, soon
from support.node_group import STEADY, campaign_now
from support.ports import free_port
from support.waiting import MAX_WAIT, until
from support.whole_map import all_keys
from support.windows import IS_WINDOWS

OPTIONS = replace(STEADY, heartbeat=0.15)
#: What the `cache` entry point caches. Tests use keys both inside and outside these prefixes.
CACHED = ("k", "p/a", "db/", "test-", "coord/")

_RUN_MEMBER = """
import sys, coord
keys = coord.Keys.load({key!r}, {allowed!r})
with coord.open(keys=keys, options=coord.{options!r}, **{arguments!r}):
    print(flush=True)
    sys.stdin.read()
"""


def create(backend: str, member: dict, **settings) -> coord.Coordinator:
    """Return a coordinator that runs, or shares, the member with the arguments `member`. It is not started."""
    if backend in ("single", "node", "process"):
        return coord.Node(**member, mode="process" if backend == "process" else "thread", **settings)
    mode = "process" if backend == "helper" else "auto"
    return coord.open(**member, mode=mode, on_fork="attach" if backend == "fork" else "raise", lazy=True, **settings)


def from_env(data_dir, options=OPTIONS, registry=None):
    """Return the README's handle, with the member name that the tests expect. It is not started."""
    return coord.from_env(data_dir=data_dir, name="c", options=options, registry=registry)


def make_busy(worker):
    """Send so many lock commands that the only member of a machine stops syncing them, until it is idle again."""
    for _ in range(BUSY_WRITES // 2 + 1):
        with worker.lock("busy"):
            pass


def loop_of(coordinator):
    """Return the background loop of a coordinator, for what the public API does not show."""
    return caller_of(coordinator.target.sync if isinstance(coordinator, Blocking) else coordinator).running_loop()


def is_newest(entry: EntryPoint, config: coord.ConfigMap, revision: int) -> bool:
    """Return whether `revision` is that of the map. The revision of etcd also rises with sessions and locks."""
    return config.revision >= revision if entry.is_etcd else config.revision == revision


class Deployment(ExitStack):
    """The resources that the tests of one entry point share.

    One test uses them at a time, and starts with an empty map.
    """

    #: The data directory through which `coord` commands reach the group; None if they cannot.
    data_dir: Path | None = None
    #: The names of the members.
    members: tuple[str, ...] = ()

    def __init__(self, entry: EntryPoint) -> None:
        super().__init__()
        self.entry = entry
        # A coordinator that stops during a job keeps its liveness lock, and Windows cannot delete an open file.
        directory = tempfile.TemporaryDirectory(prefix="coord", ignore_cleanup_errors=IS_WINDOWS)
        self.directory = Path(self.enter_context(directory))

    def start(self) -> None:
        """Start the shared members or servers."""

    def begin_test(self) -> coord.Coordinator:
        """Return the started coordinator under test."""
        raise NotImplementedError

    def end_test(self, here: coord.Coordinator, reusable: bool) -> None:
        here.stop()

    def connect(self, name: str, options: coord.Options = OPTIONS) -> coord.Coordinator:
        """Return another started coordinator of the same group."""
        raise NotImplementedError

    def expire(self, session: int) -> None:
        """End `session` now, as if its renewals had not reached the group."""
        raise NotImplementedError


class SingleMember(Deployment):
    """A new group of one, in memory, for each test."""

    members = ("c",)

    def begin_test(self):
        self.address = f"ipc://{self.directory}/c"
        self.node = coord.Node(
            "c", bind=self.address, peers={"c": self.address}, data_dir=None, options=OPTIONS, registry=None
        )
        return self.node.start(MAX_WAIT)

    def connect(self, name, options=OPTIONS):
        return coord.connect(self.address, name=name, options=options, timeout=MAX_WAIT)

    def expire(self, session):
        _expire(self.node, session)


class OneMachine(Deployment):
    """The README's deployment, in a new directory for each test. The member has no `bind`, so it can skip syncs."""

    members = ("c",)

    def begin_test(self):
        self.data_dir = Path(tempfile.mkdtemp(dir=self.directory))
        # Another worker runs the member, so that a test can stop its own coordinator.
        self._first = self.connect("first")
        make_busy(self._first)
        return from_env(self.data_dir).start(MAX_WAIT)

    def end_test(self, here, reusable):
        here.stop()
        self._first.stop()

    def connect(self, name, options=OPTIONS):
        # Unlike `from_env`, `open` can name the process.
        return coord.open("c", data_dir=self.data_dir, process=name, options=options, registry=None, timeout=MAX_WAIT)

    def expire(self, session):
        _expire(backend_of(self._first)._host.member.coordinator, session)


class ThreeMembers(Deployment):
    """A group with keys on TCP. Members a and b run in this process; the entry point decides who runs member c."""

    members = ("a", "b", "c")

    def start(self):
        self.data_dir = self.directory / "c"
        self.peers = {name: f"tcp://127.0.0.1:{free_port()}" for name in self.members}
        lines = [f"member {name} {generate(str(self.directory / f'{name}.key'))}" for name in self.members]
        lines.append(f"client * {generate(str(self.directory / 'client.key'))} admin")
        (self.directory / "allowed").write_text("\n".join(lines) + "\n")
        self.nodes = [self.enter_context(coord.Node(**self.arguments(name))) for name in "ab"]
        # Starting a member takes too long to do it for each test, so its coordinator is reused.
        self._kept = None
        self.callback(lambda: self._kept and self._kept.stop())
        if self.entry.runs_member:
            self._kept = self._start_here()
        elif self.entry.backend == "worker":
            self._start_first_worker()
        else:
            self.enter_context(coord.Node(**self.arguments("c")))
        until(self._elect, "a leader")

    def arguments(self, name):
        """Return the arguments of member `name`."""
        place = {"bind": self.peers[name], "peers": self.peers, "data_dir": str(self.data_dir) if name == "c" else None}
        return {"name": name, **place, "keys": self._keys(name), "options": OPTIONS, "registry": None}

    def begin_test(self):
        here = self._kept or self._start_here()
        self._kept = here if self.entry.runs_member else None
        config = self.nodes[0].config
        while keys := all_keys(config, linearizable=True):
            with config.transaction() as transaction:
                for key in keys[:128]:
                    transaction.delete(key)
        assert here.wait_ready(MAX_WAIT)
        assert all_keys(here.config, linearizable=True) == []
        return here

    def end_test(self, here, reusable):
        if not (here is self._kept and reusable and self._is_idle(here)):
            self._kept = None
            here.stop()

    def connect(self, name, options=OPTIONS):
        if self.entry.backend == "fork":  # it must work in the child too
            return coord.open(
                **self.arguments("c") | {"options": options}, process=name, on_fork="attach", timeout=MAX_WAIT
            )
        return self._client(name, self.peers["a"], options=options).start(MAX_WAIT)

    def expire(self, session):
        _expire(until(self._elect, "a leader"), session)

    def _keys(self, name):
        return coord.Keys.load(self.directory / f"{name}.key", self.directory / "allowed")

    def _client(self, name, address, cache=(), options=OPTIONS):
        return coord.Client(address, name=name, keys=self._keys("client"), options=options, cache=cache)

    def _start_here(self):
        backend = self.entry.backend
        if backend in ("connect", "cache"):
            return self._client("here", self.peers["c"], CACHED if backend == "cache" else ()).start(MAX_WAIT)
        return create(backend, self.arguments("c")).start(MAX_WAIT)

    def _start_first_worker(self):
        arguments = {key: value for key, value in self.arguments("c").items() if key not in ("keys", "options")}
        files = {"key": str(self.directory / "c.key"), "allowed": str(self.directory / "allowed")}
        program = _RUN_MEMBER.format(arguments=arguments, options=OPTIONS, **files)
        worker = subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.enter_context(worker).stdout.readline(), "the first worker did not start"

    def _elect(self):
        """Make a or b the leader, so that the restarts of c cause no elections."""
        campaign_now(self.nodes[0])
        if self.nodes[0].cluster.leader() == "c":
            with self._client("admin", self.peers["a"]) as client, suppress(coord.Unavailable):
                client.cluster.transfer_leadership("a")
        return next((node for node in self.nodes if node.status().role == "leader"), None)

    def _is_idle(self, here):
        """Return whether `here` still runs, and the test has left no lock, candidacy or ephemeral key behind."""
        try:
            here.config.get("k", linearizable=True)
        except coord.CoordError:
            return False
        with ControlClient(control_address(None, str(self.data_dir))) as client:
            return not any(row["locks"] or row["waiting"] or row["keys"] or row["serves"] for row in sessions(client))


class Server(Deployment):
    """One server of another system, with a new group for each test."""

    _groups = itertools.count()
    address: str

    def begin_test(self):
        self.group = f"group-{next(self._groups)}"
        return self.connect("here")

    def connect(self, name, options=OPTIONS):
        return coord.connect(self.address, group=self.group, name=name, options=options, timeout=MAX_WAIT)


class EtcdServer(Server):
    def start(self):
        # With room for the largest transaction of the API.
        self.etcd = self.enter_context(Etcd(1, "--unsafe-no-fsync", "--max-txn-ops=257"))
        self.address = self.etcd.address

    def expire(self, session):
        kv.revoke(self.etcd.gateway, session, soon())


class PostgresServer(Server):
    def start(self):
        # Imported here, because the quick tests run without the drivers.
        databases = pytest.importorskip("support.databases")
        if databases.INITDB is None:
            pytest.skip(databases.MISSING)
        port = self.enter_context(databases.Postgres(template=databases.template())).port
        if self.entry.backend == "pgbouncer":
            pooler = pytest.importorskip("support.pgbouncer")
            if pooler.PGBOUNCER is None:
                pytest.skip(pooler.PGBOUNCER_MISSING)
            port = self.enter_context(pooler.PgBouncer(port)).port
        self.address = f"postgresql://app@127.0.0.1:{port}/one"

    def connect(self, name, options=OPTIONS):
        if not self.entry.forks:
            return super().connect(name, options)
        return coord.from_env(group=self.group, name=name, options=options, registry=None).start(MAX_WAIT)

    def expire(self, session):
        with self.connect("expirer") as expirer:
            loop = loop_of(expirer)
            entry = encode_entry(commands.expire_session(session, expirer.status().term))
            loop.call(lambda: loop.engine.outbox.add(entry), MAX_WAIT)
            until(lambda: session not in loop.engine.machine.sessions, "the expiry")


def deployment_for(entry: EntryPoint) -> Deployment:
    if entry.name == "from_env":
        return OneMachine(entry)
    kinds = {"single": SingleMember, "etcd": EtcdServer, "postgres": PostgresServer, "pgbouncer": PostgresServer}
    return kinds.get(entry.backend, ThreeMembers)(entry)


def _expire(leader, session):
    loop = loop_of(leader)
    core = loop.engine.core
    entry = encode_entry(commands.expire_session(session, core.term))
    assert loop.call(lambda: core.propose(loop.clock(), [entry]), MAX_WAIT), "the leader refused"
