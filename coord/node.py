"""`coord.Node`: a member of a group, in this process.

What must not live here: the work of the background thread (`coord.engine.loop`), the handles (`coord.api.coordinator`
and the modules it names).
"""

from __future__ import annotations

import os
import random
import weakref
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal

from coord.api.coordinator import Coordinator
from coord.errors import ClosedError, ConfigurationError, CoordError, IdentityError, Unavailable
from coord.loading import await_parts, load_parts
from coord.metrics.default_registry import GLOBAL_REGISTRY, Unset
from coord.raft.roles import CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE

if TYPE_CHECKING:  # and at run time from `load_parts` on
    import coord.peer_list as peer_list
    from coord.api.caller import Caller, caller_of
    from coord.api.healthcheck import watch_health
    from coord.api.local_view import LocalView
    from coord.api.once import end_work
    from coord.api.status import Member, Status
    from coord.client import Client
    from coord.control.on_demand import Control
    from coord.engine.counters import Counters
    from coord.engine.loop import Loop
    from coord.health import Health, MemberHealth
    from coord.member.conflict_file import read_conflict, record_conflict
    from coord.member.epoch import founding_epoch
    from coord.member.figures import figures_of, round_trips_of
    from coord.member.promised_leases import promised
    from coord.member.replica import Replica, member_of
    from coord.metrics.register import expose, parse_site
    from coord.options import Options, check_member
    from coord.peer_list import DnsName
    from coord.raft.membership import MemberRecord
    from coord.runtime.member_config import (
        ALONE,
        check_expect,
        check_exposure,
        check_members,
        check_seeds,
        sort_peers,
        warn_of_even,
        warn_of_place,
    )
    from coord.security.keys import Keys, check_keys
    from coord.security.permissions import Rights
    from coord.storage.base import Storage
    from coord.storage.directory import DataDirectory, boot_id, directory_lost, open_directory
    from coord.storage.disk import DiskStorage
    from coord.storage.files import OsFiles
    from coord.storage.lives import LifeLock, begin_member
    from coord.storage.volatile import VolatileStorage
    from coord.system import forgotten, forks, shutdown
    from coord.system.clock import clock
    from coord.system.green_threads import instead_of_threads
    from coord.system.paths import expand_path
    from coord.system.processes import Deaths
    from coord.transports.address import Address
    from coord.transports.base import Transport
    from coord.transports.zeromq import ZeroMQTransport
    from coord.wire.frame import Identity, fingerprint, sender_name

if TYPE_CHECKING:  # and never at run time: it loads prometheus_client
    from coord.metrics.collector import Registry

_ROLES = {FOLLOWER: "follower", PRE_CANDIDATE: "candidate", CANDIDATE: "candidate", LEADER: "leader"}
#: The part of its remaining time in which `stop` tries to give up the vote.
_LEAVING = 0.6


class Node(Coordinator):
    """A member of a group: it votes, keeps the data, and offers `config` and `cluster`.

    Making a node starts nothing; `start`, or a `with` statement, does. `coord.Node()` is a group of one that forgets
    everything when it stops.
    """

    _unexpose: Callable[[], None] | None = None
    _release_storage: Callable[[], None] | None = None
    _control: Control
    #: Held for as long as this process may do what its member has begun.
    _life: LifeLock | None = None
    #: With `mode="process"`, the client that does everything in place of this node.
    _apart: Client | None = None
    #: The address for `coord` commands, if that is not in the data directory: see `coord node --control`.
    _control_address: Address | None = None

    def __init__(
        self,
        name: str | None = None,
        *,
        bind: str | None = None,
        advertise: str | None = None,
        peers: Mapping[str, str] | DnsName | str | None = None,
        data_dir: str | os.PathLike[str] | None = None,
        group: str = "coord",
        options: Options | None = None,
        keys: Keys | None = None,
        registry: Registry | Unset | None = GLOBAL_REGISTRY,
        metrics: int | str | None = None,
        insecure: bool = False,
        healthcheck: Callable[[], object] | None = None,
        expect: int | None = None,
        join: bool = False,
        seeds: Sequence[str] | str | None = None,
        leave_on_stop: bool = False,
        mode: Literal["thread", "process"] = "thread",
        stop_on_sigterm: bool = False,
    ) -> None:
        """Check all settings; ConfigurationError names the wrong one, and a value that works.

        name: stable name of this member; None: a group of one, volatile unless `data_dir` is given, with no port.
        bind: the address to listen on, `tcp://address:port` or `ipc://path`; needed if there are other members.
        advertise: the address that the other members dial, if it differs from `bind`.
        peers: names and addresses of all members, this one included, or a text for `coord.peer_list.read`. The founders
            of a group all give the same names. Later, `peers` only says where members may be found.
        data_dir: directory for this member's log and snapshots alone. None: volatile, nothing is kept after the stop.
        group: name of the group; members of different groups never mix.
        options: see `coord.Options`.
        keys: see `coord.Keys`; they encrypt all connections, and keep strangers out. None: listen on this machine only.
        registry: a prometheus_client registry; None: no metrics.
        metrics: port, or "address:port", for metrics, health checks and a status page; see `coord.metrics.http`.
        insecure: listen beyond this machine even without keys; then everybody who can connect can do everything.
        healthcheck: a function that is called regularly, on a thread of its own. This process keeps its session, and
            all locks with it, only as long as the function returns something true in time. See also `session.beat()`.
        expect: how many of `peers` must be up at the very first start, to found the group. If that is all of them, no
            wiped disk can ever lead to a second group. None: all, or after an election timeout a majority. With
            `seeds`: how many of them must answer that they have no data; more than half. None: all.
        join: never found a group: wait until one takes this member in (`cluster.add`, `cluster.replace`).
        seeds: in place of `peers`: addresses of some members, in a list or with commas between. This member joins their
            group, takes its old place in it, or founds it with them. While it hears nobody, it waits.
        leave_on_stop: `stop` makes this member a learner if three voters are left. It votes again when it is back.
        mode: "process": the member has its own process, as always with gevent; for busy hosts. Needs `data_dir`.
        stop_on_sigterm: for scripts: SIGTERM ends them as `sys.exit` does, unless they have a handler of their own.
        """
        load_parts()
        shutdown.exit_on_sigterm(stop_on_sigterm)
        where: dict[str, Any] = {"data_dir": data_dir, "bind": bind, "advertise": advertise, "peers": peers}
        how: dict[str, Any] = {"seeds": seeds, "expect": expect, "join": join, "leave_on_stop": leave_on_stop}
        how |= {"keys": keys, "insecure": insecure, "registry": registry, "metrics": metrics}
        if mode != "thread" or (type(self) is Node and data_dir is not None and instead_of_threads()):
            how |= {"group": group, "options": options, "mode": mode}
            self._apart = _make_apart(name, healthcheck=healthcheck, **where, **how)
            super().__init__(caller_of(self._apart))
        else:
            super().__init__(Caller(name or ALONE, group, check_member(options or Options()), self.status))
            self._configure(name, healthcheck=healthcheck, **where, **how)

    def _configure(
        self,
        name: str | None,
        *,
        data_dir: str | os.PathLike[str] | None,
        bind: str | None,
        advertise: str | None,
        peers: Mapping[str, str] | DnsName | str | None,
        seeds: Sequence[str] | str | None,
        expect: int | None,
        join: bool,
        leave_on_stop: bool,
        keys: Keys | None,
        insecure: bool,
        registry: Registry | Unset | None,
        metrics: int | str | None,
        healthcheck: Callable[[], object] | None,
    ) -> None:
        """Check and keep the settings of a member that runs in this process."""
        self._data_dir = expand_path(data_dir) if data_dir is not None else None
        self._bind, self._advertise, self._registry, self._healthcheck = bind, advertise, registry, healthcheck
        self._expect, self._join, self._site = expect, join, parse_site(metrics)
        self._unresolved, named = sort_peers(peer_list.read(peers) if isinstance(peers, str) else peers)
        self._check = partial(check_members, name, bind, advertise, self.group)
        self._addresses, self._keys = self._check(named), check_keys(keys, self.name)
        self._exposed = check_exposure(bind, insecure or keys is not None) and keys is None
        self._leave_on_stop, self._seeds = leave_on_stop, None
        if seeds is None:
            check_expect(expect, None if self._unresolved else len(self._addresses))
        elif peers or name is None or bind is None:
            raise ConfigurationError("seeds: expected name and bind with them, and no peers")
        else:
            self._seeds, self._expect = check_seeds(seeds, self._addresses[name], expect, join), None

    # -- life

    def start(self, timeout: float = 30.0) -> Node:
        """Open the data directory, recover, listen, and run the background thread; returns this node.

        Does not wait for other members: calls do, each for its own timeout. A group of one is ready to serve on return.
        Raises ConfigurationError, IdentityError or StorageError; Unavailable after `timeout` seconds.
        """
        if self._apart is not None:
            self._apart.start(timeout)
            return self
        if self._caller.loop is not None:
            # Raises if the node was stopped, or if it was started by the parent of this forked child.
            self._caller.running_loop().check()
            raise ConfigurationError(f"node {self.name!r} is started already; a second member takes a second Node")
        # A node may be made before a fork, and started in the child.
        self._caller.pid = os.getpid()
        if self._unresolved is not None:
            self._addresses = self._check(peer_list.resolve(self._unresolved, timeout))
        if self._bind is not None:
            dialled = self._addresses[self.name] if self._advertise is None else self._bind
            warn_of_place(self.name, self._bind, dialled, self.options.max_clients, insecure=self._exposed)
        directory = self._open_directory()
        loop = self._make_loop(directory)
        # Before the loop, for `stop`, which a signal handler may call in the middle of this.
        self._control = Control(
            self, loop, self._control_address, self._data_dir, bind=self._bind, encrypted=self._keys is not None
        )
        self._caller.view, self._caller.loop = LocalView(self._caller, loop), loop
        forks.mind(self)
        shutdown.mind(self)
        try:
            loop.start(timeout)
        except BaseException:
            self._control.close(0.0)
            self._caller.loop = None
            self._give_back(directory)
            raise
        try:
            # If the log is damaged, the member has stopped by now, whatever the rest of the group does.
            loop.check()
            if member_of(loop).core.lone and not loop.when(
                lambda: member_of(loop).session_open or None, loop.clock() + timeout
            ):
                raise Unavailable(f"member {self.name!r} was not ready within {timeout:g} s: it has not written yet")
            member_of(loop).counters.insecure = self._exposed
            self._unexpose = expose(Source(self, loop), self._registry, self._site, self.health())
            if self._healthcheck is not None:
                watch_health(self.session, loop, self._healthcheck)
            self._caller.started()
        except BaseException:
            self.stop()
            raise
        if directory is None:
            loop.keeps = self
        else:
            forgotten.keep(
                self, self._place(), partial(_stop_forgotten, loop, self._control, self._unexpose, self._life)
            )
        return self

    def stop(self, timeout: float = 5.0) -> None:
        """Resign from elections, end the session, hand over leadership of the group, and close everything. Idempotent;
        always returns, within about `timeout` seconds. Waiting calls raise an error; later ones raise `ClosedError`.
        Locks that are still held are released, so first stop the work that they protect."""
        if self._apart is not None:
            self._apart.stop(timeout)
            return
        loop = self._caller.loop
        if os.getpid() != self._caller.pid or loop is None:
            return
        deadline = loop.clock() + timeout
        self._control.wind_up()
        stopped = end_work(self._caller, timeout)
        if self._unexpose is not None:
            self._unexpose()
        # Work that still runs keeps its lock until the session expires, so that nobody else begins.
        if not stopped:
            _left_at_work.add(self._place())
        # So do programs of `coord lock run`. The wait for them leaves time to hand leadership over.
        left = deadline - min(1.0, timeout / 5) - loop.clock()
        stopped = self._control.gave_back(left) and stopped
        if self._leave_on_stop:
            _give_up_vote(loop, (deadline - loop.clock()) * _LEAVING)
        loop.stop(max(0.0, deadline - loop.clock()), end_session=stopped)
        if stopped and self._life is not None:
            self._life.release()
        self._control.close(max(0.0, deadline - loop.clock()))
        forks.forget(self)
        shutdown.forget(self)
        forgotten.let_go(self, self._place())

    def health(self) -> Health:
        return self._apart.health() if self._apart is not None else MemberHealth(self._caller, self.group)

    def _let_go_in_child(self) -> None:
        self._caller.let_go_in_child()
        if self._release_storage is not None:
            self._release_storage()
        if self._life is not None:
            self._life.release_in_child()

    def __enter__(self) -> Node:
        if self._caller.loop is None:
            self.start()
        self._caller.running_loop().check()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def __repr__(self) -> str:
        return f"coord.Node({self.name!r}, group={self.group!r})"

    # -- what it knows

    def status(self) -> Status:
        if self._apart is not None:
            return self._apart.status()
        loop = self._caller.running_loop()
        loop.check()
        status: Status = loop.call(lambda: self._status(loop, member_of(loop).machine.state_hash), self.default_timeout)
        return status

    def _status(self, loop: Loop, state_hash: int) -> Status:
        replica = member_of(loop)
        core, identity = replica.core, replica.identity
        return Status(
            name=self.name,
            group=self.group,
            cluster_id=identity.cluster_id,
            role="learner" if self.name not in core.membership.electorate() else _ROLES[core.role],
            term=core.term,
            leader=core.leader,
            commit_index=core.commit,
            applied_index=replica.machine.applied_index,
            last_index=core.log.last_index,
            first_index=core.log.first_index,
            state_hash=f"{state_hash:016x}",
            members=tuple(self._member(replica, name, record) for name, record in core.membership.members.items()),
            quorum_ok=replica.quorum_ok(),
            loop_lag=loop.lag,
            started_at=loop.started_at,
        )

    def _member(self, replica: Replica, name: str, record: MemberRecord) -> Member:
        core = replica.core
        progress = core.progress.get(name)
        own = name == self.name
        last_index = core.log.last_index
        if own:
            match = core.log.persisted if core.role == LEADER else 0
        else:
            match = progress.match if progress is not None else 0
        silence = 0.0 if own else replica.silence(name)
        return Member(
            name=name,
            address=replica.joining.address_of(name, record),
            voter=record.voter,
            alive=silence <= self.options.election_timeout[1],
            match_index=match,
            lag=last_index - match if core.role == LEADER else 0,
            last_contact=silence,
            incarnation=record.incarnation,
        )

    # -- starting

    def _open_directory(self) -> DataDirectory | None:
        if self._data_dir is None:
            return None
        lock = partial(
            open_directory, self._data_dir, group=self.group, name=self.name, fingerprint=self._fingerprint, mint=_mint
        )
        try:
            return lock()
        except IdentityError as error:
            if not isinstance(error.__cause__, BlockingIOError) or not forgotten.make_room(self._place()):
                raise
            return lock()

    @property
    def _fingerprint(self) -> int:
        return fingerprint(self.group, [] if self._seeds else list(self._addresses))

    def _make_loop(self, directory: DataDirectory | None) -> Loop:
        try:
            return Loop(self.name, self._transport(), lambda loop, rng: self._build(loop, rng, directory))
        except BaseException:
            self._give_back(directory)
            raise

    def _give_back(self, directory: DataDirectory | None) -> None:
        """The start has failed."""
        if self._life is not None:
            self._life.release()
        if directory is not None:
            directory.close()

    def _transport(self) -> Transport:
        return ZeroMQTransport(self._bind, **self._transport_settings())

    def _transport_settings(self) -> dict[str, Any]:
        return {
            "keys": self._keys,
            "name_of": sender_name,
            "max_frame_bytes": self.options.max_frame_bytes,
            "clock": clock,
        }

    def _build(self, loop: Loop, rng: random.Random, directory: DataDirectory | None) -> Replica:
        options = self.options
        storage: Storage
        if directory is None:
            storage = volatile = VolatileStorage()
            self._release_storage = volatile.release_in_child
            identity = Identity(self.name, _mint(), self._fingerprint)
            keep: Callable[[int, int], None] = _forget
        else:
            storage = disk = DiskStorage(
                directory, mint=_mint, fsync=options.fsync, segment_bytes=options.wal_segment_bytes
            )
            self._release_storage = disk.release_in_child
            storage.on_progress(loop.disk_progressed)
            known = directory.identity
            if not known.group_number and not self._join and len(self._addresses) % 2 == 0:
                warn_of_even(self.name, len(self._addresses))
            identity = Identity(self.name, known.incarnation, known.fingerprint, known.group_number)
            keep = directory.set_group_number
        try:
            replica = Replica(
                identity,
                self._addresses,
                options,
                storage,
                send=loop.transport.send,
                set_peers=loop.transport.set_peers,
                keep_group_number=keep,
                background=loop.background,
                rng=rng,
                now=clock(),
                epoch=founding_epoch(directory is None),
                alone=self._is_alone(directory),
                group=self.group,
                expect=self._expect or 0,
                join=self._join,
                volatile=directory is None,
                seeds=self._seeds.kept_in(directory) if self._seeds and directory else self._seeds,
            )
        except BaseException:
            storage.close()
            raise
        replica.service.reply = loop.transport.reply
        replica.peer_news.doubt = loop.transport.doubt
        if directory is not None:
            replica.own.wait_until(promised(directory.path).undelayed)
            conflict = read_conflict(directory.files, directory.path)
            replica.seeking.rivals.remember(conflict, partial(record_conflict, directory))
        loop.chores.append(partial(_check_files, replica, directory, loop.transport))
        if isinstance(storage, DiskStorage):
            storage.timed = replica.counters.fsync.add
        if self._keys is not None:
            replica.service.rights_of = partial(_rights_of, self._keys, loop.transport)
        self._watch_deaths(loop, replica, directory)
        return replica

    def _watch_deaths(self, loop: Loop, replica: Replica, directory: DataDirectory | None) -> None:
        def session() -> int:
            return replica.lease.session if replica.session_open else 0

        def bury(process: Any) -> None:
            replica.asked = True
            owners.bury(process)

        owners = replica.service.dead_owners
        deaths = Deaths(loop.transport.watch, loop.transport.forget, bury)
        loop.at_end.append(deaths.close)
        path = os.path.abspath(directory.path) if directory is not None else None
        owners.watch(deaths, loop.background, path, session)

    def _is_alone(self, directory: DataDirectory | None) -> bool:
        """Whether nothing can still run that relies on what an earlier process of this member held. Its lock in the
        directory proves that process dead, if the directory was last used since this machine's last start. But a
        leader's work may still run after its node was stopped, and programs of `coord lock run` may outlive the
        member."""
        if directory is None:
            return False
        try:
            same_machine = directory.note_boot(boot_id())
        except OSError as error:
            raise ConfigurationError(
                f"data_dir {directory.path!r} cannot be written ({error}); nothing was started; fix its mount or space"
            ) from error
        lives_on = self._place() in _left_at_work
        if isinstance(directory.files, OsFiles):
            self._life, another = begin_member(directory.path)
            lives_on = lives_on or another
        return same_machine and not lives_on and not promised(directory.path).until

    def _place(self) -> str:
        return os.path.realpath(self._data_dir) if self._data_dir is not None else ""


#: Makes the client of a member that runs in another process. Set by `coord.runtime.shared`.
_make_apart: Callable[..., Client]


def runs_apart(make: Callable[..., Client]) -> Callable[..., Client]:
    """Decorator for the function that becomes `_make_apart`."""
    global _make_apart
    _make_apart = make
    return make


def take_commands_at(node: Node, address: Address) -> None:
    """Take `coord` commands at this address instead of in the data directory. Call it before `start`, which then fails
    if the node cannot listen there."""
    node._control_address = address


#: Data directories of nodes that were stopped in this process while a leader's work still ran.
_left_at_work: set[str] = set()


class Source:
    """A node as the metrics see it. It answers at once, even if the loop is stuck, because it reads what the loop last
    wrote; so two figures of one scrape may be a moment apart."""

    def __init__(self, node: Node, loop: Loop) -> None:
        self._node = weakref.ref(node)
        self._loop = loop
        self.name = node.name
        self.group = node.group

    @property
    def counters(self) -> Counters:
        counters = member_of(self._loop).counters
        counters.figures, counters.round_trips = figures_of(self._loop), round_trips_of(self._loop)
        counters.proposals_given_up = member_of(self._loop).numbering.given_up
        return counters

    def status(self) -> Status:
        node = self._node()
        if node is None:
            raise ClosedError(f"member {self.name!r} has been stopped")
        return node._status(self._loop, 0)


def _give_up_vote(loop: Loop, timeout: float) -> None:
    """A member that cannot do so in time, or has ended already, stops as a voter."""
    deadline = loop.clock() + timeout
    with suppress(CoordError):
        loop.call(lambda: member_of(loop).absence.leave(), max(0.0, timeout))
        replica = member_of(loop)
        loop.when(lambda: not (replica.absence.busy and replica.may_decide()) or None, deadline)


def _stop_forgotten(loop: Loop, control: Control, unexpose: Callable[[], None] | None, life: LifeLock | None) -> None:
    """`Node.stop` for a node that is there no more: no work of a leader can be under way."""
    control.wind_up()
    if unexpose is not None:
        unexpose()
    loop.stop(5.0, end_session=control.gave_back(5.0))
    control.close(0.0)
    if life is not None:
        life.release()


def _check_files(replica: Replica, directory: DataDirectory | None, transport: Transport) -> None:
    """Stop the member if its directory was deleted or moved, because the lock there no longer excludes other processes.
    Otherwise create deleted socket files again."""
    if directory is not None and directory.lost():
        replica.fail(directory_lost(directory.path))
    else:
        transport.rebind()


def _mint() -> int:
    return random.SystemRandom().getrandbits(64) or 1


def _forget(number: int, fingerprint: int) -> None:
    """A volatile member forgets its group with everything else."""


def _rights_of(keys: Keys, transport: Transport, route: bytes, name: str) -> Rights | None:
    return keys.rights(transport.key_of(route), name)


await_parts(globals())
