"""`coord.connect` and `coord.Client`: the whole interface of a coordinator, in a process that runs no member.

What must not live here: the work of the background thread (`coord.engine.loop`, `coord.remote.engine`), the handles
(`coord.api.coordinator` and the modules it names).
"""

from __future__ import annotations

import os
import random
import socket
import warnings
import weakref
from collections.abc import Mapping, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal

from coord.api.coordinator import Coordinator
from coord.errors import ConfigurationError
from coord.loading import await_parts, load_etcd, load_parts

if TYPE_CHECKING:  # and at run time from `load_parts` on
    from coord.api.caller import Caller
    from coord.api.once import end_work
    from coord.api.remote_view import RemoteView
    from coord.api.status import Member, Status
    from coord.engine.loop import Loop
    from coord.health import ClientHealth, Health
    from coord.options import KEY_BYTES_MAX, Options
    from coord.raft.membership import is_name
    from coord.remote.engine import Remote
    from coord.remote.member_selector import MemberSelector
    from coord.security.keys import Keys, check_keys
    from coord.system import forks, shutdown
    from coord.system.clock import clock
    from coord.system.processes import this_process
    from coord.transports.address import parse_peer
    from coord.transports.base import Transport
    from coord.transports.dialer import Dialer
    from coord.wire.client_messages import CLIENT_NAME_BYTES_MAX, owner_of
    from coord.wire.frame import Identity, sender_name

#: Seconds that a client has to end its session if nobody refers to it any more.
_FORGOTTEN_SECONDS = 5.0


def connect(
    addresses: Sequence[str] | str,
    *,
    group: str = "coord",
    name: str | None = None,
    options: Options | None = None,
    cache: Sequence[str] = (),
    timeout: float = 30.0,
    keys: Keys | None = None,
) -> Client:
    """Attach to a group as a client; returns the started `Client`. The arguments are those of `Client`; `timeout` and
    errors are those of `Client.start`."""
    return Client(addresses, group=group, name=name, options=options, cache=cache, keys=keys).start(timeout)


class Client(Coordinator):
    """A client of a group: the same interface as a `coord.Node`, without a vote, a disk, or a port.

    It is attached to one member at a time, its home, and asks that member for everything it reads. When it loses its
    home, it attaches to another member, and keeps its session, locks and watches. Plain reads never go back in time,
    and include what this client wrote. They block until the home answers, and raise `Unavailable` if no member does.

    Making a client starts nothing; `start`, or a `with` statement, does.
    """

    #: The address that this client dials without a key, if any: the socket of a member on its own host.
    _unlocked = ""
    #: Name of the member that the processes of this host share, if they do: see `coord.open`.
    _member_name = ""
    #: Whether no work of elected leaders went on when this was stopped.
    _work_over = True

    def __init__(
        self,
        addresses: Sequence[str] | str,
        *,
        group: str = "coord",
        name: str | None = None,
        options: Options | None = None,
        cache: Sequence[str] = (),
        keys: Keys | None = None,
        home: Literal["any", "leader"] = "any",
    ) -> None:
        """addresses: addresses of members, as this client dials them. One is enough, because the client learns the
            others from it. It draws one of these at random as its own, and uses other members only until that one
            serves again. Or one text that names an etcd cluster, as "etcd://10.0.0.5:2379,10.0.0.6:2379".
        group: the group's name.
        name: the name under which others see this client: 1 to 54 visible ASCII characters without space or "~".
            Several clients may share it. None: the host's name and the process id.
        options: see `coord.Options`; a client uses those for sessions, timeouts and its own waiting requests.
        cache: prefixes of the config map. The client keeps a copy of their keys, which its home keeps up to date, and
            reads them without asking. The copy includes all that this client wrote or read under the prefix; otherwise
            it may be a little older than what the client reads elsewhere.
        keys: this process's key, and the members' public keys, if the group uses keys; see `coord.Keys`.
        home: "leader": attach to the leader, which acknowledges writes one hop sooner. "any": attach to a member on
            this host if `addresses` names one, else to any, so that clients spread.

        Raises ConfigurationError for an invalid argument.
        """
        load_parts()
        if type(self) is Client and isinstance(addresses, str) and addresses.startswith(("etcd://", "etcds://")):
            # Not by `__new__`, whose signature editors and `inspect` would show in place of this one.
            self.__class__ = load_etcd()
        own = check_name(name)
        self._instance = random.SystemRandom().getrandbits(32)
        options = options if options is not None else Options()
        super().__init__(self._make_caller(own, group, options))
        if not isinstance(group, str) or not group or len(group.encode(errors="replace")) > 255:
            raise ConfigurationError(f"group={group!r}: expected a name of 1 to 255 bytes")
        self._keys = check_keys(keys, None)
        if home not in ("any", "leader"):
            raise ConfigurationError(f'home={home!r}: expected "any" or "leader"')
        self._cache = _check_cache(cache)
        self._home = home
        self._aim_at(addresses)

    # -- life

    def start(self, timeout: float = 30.0) -> Client:
        """Start the background thread, and attach to a member; returns this client.

        Raises Unavailable after `timeout` seconds; the message lists the addresses tried, and why each one failed.
        IdentityError if the members that answer belong to another group; AuthenticationError if client and members do
        not accept each other's keys.
        """
        if self._caller.loop is not None:
            self._caller.running_loop().check()
            raise ConfigurationError(f"client {self.name!r} is started already; a second one takes a second Client")
        self._caller.pid = os.getpid()
        loop = self._make_loop()
        self._caller.view = self._make_view(loop)
        self._caller.loop = loop
        forks.mind(self)
        shutdown.mind(self)
        deadline = loop.clock() + timeout
        try:
            loop.start(timeout)
            if not self._await_home(loop, deadline):
                raise self._caller.no_answer(True, timeout)
            self._caller.started()
        except BaseException:
            self.stop()
            raise
        weakref.finalize(self._caller, _stop_forgotten, loop).atexit = False
        return self

    def stop(self, timeout: float = 5.0) -> None:
        """Resign from elections, end the session, and close all connections. Idempotent; always returns, within about
        `timeout` seconds. Waiting calls raise an error; later ones raise `ClosedError`. Locks that are still held are
        released, so first stop the work that they protect."""
        loop = self._caller.loop
        if os.getpid() != self._caller.pid or loop is None:
            return
        deadline = loop.clock() + timeout
        stopped = self._work_over = end_work(self._caller, timeout)
        # Work that still runs keeps its lock until the session expires, so that nobody else begins.
        loop.stop(max(0.0, deadline - loop.clock()), end_session=stopped)
        forks.forget(self)
        shutdown.forget(self)

    def __enter__(self) -> Client:
        if self._caller.loop is None:
            self.start()
        self._caller.running_loop().check()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def __repr__(self) -> str:
        return f"coord.Client({self.name!r}, group={self.group!r})"

    # -- what it knows

    def status(self) -> Status:
        """What this client's home knows now; `name`, `role`, `loop_lag` and `started_at` are this client's own. Blocks
        until the home answers; Unavailable if no member does."""
        loop = self._caller.running_loop()
        home = self._view.ask("status").value
        _, _, term, leader, commit, applied, last, first, state_hash, quorum_ok = home[:10]
        identity = self._view.remote.identity
        return Status(
            name=self.name,
            group=self.group,
            cluster_id=identity.cluster_id,
            role="client",
            term=term,
            leader=leader or None,
            commit_index=commit,
            applied_index=applied,
            last_index=last,
            first_index=first,
            state_hash=state_hash if isinstance(state_hash, str) else f"{state_hash:016x}",
            members=tuple(_member(*row) for row in self._view.ask("members").value),
            quorum_ok=quorum_ok,
            loop_lag=loop.lag,
            started_at=loop.started_at,
        )

    @property
    def home(self) -> str | None:
        """Name of the member that this client is attached to; None while there is none."""
        self._caller.running_loop().check()
        remote = self._view.remote
        return remote.home_name if remote.selector.home is not None else None

    # -- within

    def _make_caller(self, name: str, group: str, options: Options) -> Caller:
        return Caller(name, group, options, self.status, owner_of(name, self._instance))

    def _aim_at(self, addresses: object) -> None:
        self._addresses = _check_addresses(addresses)

    def _make_view(self, loop: Loop) -> Any:
        return RemoteView(self._caller, loop, self._cache)

    def _await_home(self, loop: Loop, deadline: float) -> bool:
        view = self._view
        loop.post(view.begin)
        return bool(loop.when(lambda: view.remote.core.leader or ("" if view.is_hopeless else None), deadline))

    @property
    def _view(self) -> RemoteView:
        view = self._caller.view
        assert isinstance(view, RemoteView)
        return view

    def _let_go_in_child(self) -> None:
        self._caller.let_go_in_child()

    def health(self) -> Health:
        return ClientHealth(self._caller, self.group, lambda: self._view, self._member_name)

    def _make_loop(self) -> Loop:
        # The loop drives a client's `Remote` as it drives a member's `Replica`.
        # A process may have hundreds of clients, so none wakes more often than its session needs.
        return Loop(self.name, self._transport(), self._build, beat=self.options.keepalive)

    def _transport(self) -> Transport:
        return Dialer(
            unlocked=self._unlocked,
            keys=self._keys,
            name_of=sender_name,
            max_frame_bytes=self.options.max_frame_bytes,
            clock=clock,
        )

    def _build(self, loop: Loop, rng: random.Random) -> Remote:
        selector = MemberSelector(self._addresses, rng, prefer_leader=self._home == "leader")
        remote = Remote(
            Identity(self._caller.owner, rng.getrandbits(64) or 1, 0),
            self.group,
            selector,
            self.options,
            send=loop.transport.send,
            set_peers=loop.transport.set_peers,
            rng=rng,
            now=loop.clock(),
        )
        remote.process = this_process()
        return remote


def _stop_forgotten(loop: Loop) -> None:
    """Nobody refers to a client any more, or to anything that it has made, and its session holds nothing."""
    if loop.running:
        loop.stop_soon(_FORGOTTEN_SECONDS)  # first, because the warning may be raised as an error
        warnings.warn(
            f"client {loop.name!r} was never stopped; use it in a with statement", ResourceWarning, stacklevel=2
        )


def _member(
    name: str, address: str, voter: bool, alive: bool, match: int, lag: int, contact: int, incarnation: int
) -> Member:
    return Member(
        name=name,
        address=address,
        voter=voter,
        alive=alive,
        match_index=match,
        lag=lag,
        last_contact=float("inf") if contact < 0 else contact / 1_000_000_000,
        incarnation=incarnation,
    )


def check_name(name: str | None) -> str:
    if name is None:
        host = "".join(
            letter for letter in socket.gethostname() if (letter.isascii() and letter.isalnum()) or letter in "-."
        )
        return f"{host[:40] or 'client'}-{os.getpid()}"
    if not isinstance(name, str) or not is_name(name) or "~" in name or len(name) > CLIENT_NAME_BYTES_MAX:
        raise ConfigurationError(
            f"name={name!r}: expected 1 to {CLIENT_NAME_BYTES_MAX} visible ASCII characters without space or '~', as "
            "'worker-17'"
        )
    return name


def _check_addresses(addresses: object) -> tuple[str, ...]:
    if isinstance(addresses, str):
        addresses = (addresses,)
    elif isinstance(addresses, Mapping):
        addresses = tuple(addresses.values())
    if not isinstance(addresses, Sequence) or not addresses:
        raise ConfigurationError(f"addresses={addresses!r}: expected addresses of members, as ['tcp://10.0.0.1:7400']")
    for number, address in enumerate(addresses):
        if isinstance(address, str) and address.startswith(("etcd://", "etcds://")):
            # Not quoted: it may have a password.
            raise ConfigurationError(f"addresses[{number}]: name the servers of etcd in one text, as 'etcd://a,b,c'")
        parse_peer(address, f"addresses[{number}]")
    return tuple(addresses)


def _check_cache(cache: object) -> tuple[str, ...]:
    if isinstance(cache, str) or not isinstance(cache, Sequence):
        raise ConfigurationError(f"cache={cache!r}: expected prefixes, as ['db/']")
    for prefix in cache:
        if not isinstance(prefix, str) or len(prefix.encode(errors="replace")) > KEY_BYTES_MAX:
            raise ConfigurationError(
                f"cache: {prefix!r} is no prefix of a key: expected a str of up to {KEY_BYTES_MAX} bytes"
            )
    return tuple(cache)


await_parts(globals())
