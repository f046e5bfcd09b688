"""What `coord.connect` and `coord.Client` give for the address of an etcd cluster."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Any, NoReturn, cast

from coord.api.config_map import ConfigMap
from coord.api.config_writes import Entry
from coord.api.status import Status
from coord.api.transactions.transaction import DistributedTransaction
from coord.client import Client
from coord.engine.loop import Loop
from coord.engine.view import View
from coord.errors import Unsupported
from coord.etcd import kv
from coord.etcd.address import parse
from coord.etcd.engine import EtcdEngine
from coord.etcd.gateway import Gateway
from coord.etcd.layout import Layout
from coord.etcd.view import NO_CLUSTER, NO_COMMITS, NO_REGISTERS, EtcdReader, EtcdView, refuse
from coord.etcd.workers import Wakeups
from coord.health import Health
from coord.transports.base import Transport


class EtcdClient(Client):
    """A coordinator whose group is kept in etcd."""

    register = registers = decide = decided = forget = NO_REGISTERS

    def _aim_at(self, addresses: object) -> None:
        if self._keys is not None or self._cache or self._home != "any":
            raise Unsupported(
                "on etcd there is no keys=, cache= or home=; nothing was started; give a login and certificates in the "
                "address, and keep a copy by config.watch"
            )
        # Some servers must be tried in vain, and the next one answer, before the session is in jeopardy.
        self._gateway = Gateway(parse(str(addresses)), patience=min(2.0, max(0.5, self.options.session_ttl / 5)))
        self._layout = Layout(self.group)
        self.config = _EtcdConfig(self._caller)
        _disable(self.cluster, NO_CLUSTER)
        _disable(self.transactions, NO_COMMITS)

    def transaction(
        self, *, protocol: str = "2pc", participants: Sequence[str] = (), timeout: float | None = None
    ) -> Any:
        """Only for the config map: `participants` and `enlist` raise Unsupported."""
        if protocol != "2pc" or participants:
            NO_COMMITS()
        return _WithoutParticipants(self._caller, self.config, self.transactions, timeout)

    def status(self) -> Status:
        """etcd's term, and its revision for the indexes; no leader and no members. Unavailable without a quorum."""
        loop, view = self._caller.running_loop(), cast(EtcdView, self._caller.view)
        with view.asking(None) as deadline:
            answer = view.probe(deadline)
        revision = kv.revision_of(answer)
        return Status(
            name=self.name,
            group=self.group,
            cluster_id=loop.engine.identity.cluster_id,
            role="client",
            term=kv.term_of(answer),
            leader=None,
            commit_index=revision,
            applied_index=revision,
            last_index=revision,
            first_index=0,
            state_hash="",
            members=(),
            quorum_ok=True,
            loop_lag=loop.lag,
            started_at=loop.started_at,
        )

    @property
    def home(self) -> str | None:
        """Host and port of the server that this client asks; None while none answers."""
        self._caller.running_loop().check()
        return None if self._gateway.all_failed else self._gateway.server

    def health(self) -> Health:
        return _EtcdHealth(self._caller, self.group)

    def _make_loop(self) -> Loop:
        def build(loop: Loop, rng: random.Random) -> EtcdEngine:
            return EtcdEngine(loop, self._gateway, self._layout, self.options, self._caller.owner)

        return Loop(self.name, cast(Transport, Wakeups(self._gateway)), build, beat=self.options.keepalive)

    def _make_view(self, loop: Loop) -> View:
        return EtcdView(self._caller, loop, self._gateway, self._layout)

    def _await_home(self, loop: Loop, deadline: float) -> bool:
        return bool(loop.when(lambda: loop.engine.own.is_open or None, deadline))


class _EtcdConfig(ConfigMap):
    def entries(self, prefix: str = "", *, linearizable: bool = False, timeout: float | None = None) -> list[Entry]:
        return cast(EtcdReader, self._caller.config_as_of(linearizable, timeout)).entries(prefix)


class _WithoutParticipants(DistributedTransaction):
    enlist = NO_COMMITS


class _EtcdHealth(Health):
    _make_report = refuse("report of the members", "ask etcd for its metrics")

    def _why_not_ready(self, loop: Loop) -> str:
        view = cast(EtcdView, self._caller.view)
        return "" if view.is_ready() else view.gateway.report()

    def _why_not_leader(self, loop: Loop) -> str:
        return "a server of etcd leads"


def _disable(handle: object, refusal: Callable[..., NoReturn]) -> None:
    """Replace all public methods of `handle`."""
    for name in dir(type(handle)):
        if not name.startswith("_"):
            setattr(handle, name, refusal)
