"""The backend that `coord.connect` and `coord.Client` use for an etcd address."""

import random
from typing import Any, cast
from urllib.parse import unquote

from coord._backends.etcd import kv
from coord._backends.etcd.address import parse
from coord._backends.etcd.engine import EtcdEngine
from coord._backends.etcd.gateway import Gateway
from coord._backends.etcd.layout import ROOT, Layout
from coord._backends.etcd.report import etcd_report
from coord._backends.etcd.view import EtcdView
from coord._backends.etcd.workers import GatewayWakeups
from coord._backends.metric_readers import ClientReader
from coord._backends.store_backend import Role, StoreBackend
from coord._client.loop import Loop
from coord._client.view import GroupView
from coord._coordinator.health import PROBE_SECONDS, Health
from coord._features.calls.status import Status
from coord.errors import Unavailable, Unsupported
from coord.metrics.families import Sample


class _EtcdMetricsReader(ClientReader):
    def _sample(self) -> Sample:
        sample = super()._sample()
        # The alerts use this gauge to detect an outage, and to suppress its symptoms.
        sample.gauges["coord_raft_has_leader",] = cast(EtcdEngine, self._loop.engine).is_ready()
        return sample


class EtcdBackend(StoreBackend):
    """Implements `coord._coordinator.backend.Backend` for a group that is stored in etcd."""

    _reader_class = _EtcdMetricsReader

    def _apply_arguments(self) -> None:
        if self._keys is not None or self._cache or self._member_choice != "any":
            raise Unsupported(
                "keys=, cache= and home= are not supported on etcd. Nothing was started. Put the login and "
                "certificates in the address, and use config.watch to keep a local copy."
            )
        self._options = self._caller.options
        self._address = parse(self._addresses[0])
        self._gateway = self._make_gateway()
        self._layout = Layout(self._caller.group)
        self._refuse_member_features("etcd", "Manage etcd's members with etcdctl.")
        self._caller.writes_serially = True

    def status(self) -> Status:
        """Return the group's status. Raises Unavailable if etcd has no quorum.

        The term is etcd's term, and the log indexes are set to etcd's revision. The status lists no leader and no
        members.
        """
        loop, view = self._caller.running_loop(), cast(EtcdView, self._caller.view)
        with view.reading(None) as deadline:
            answer = view.probe(deadline)
        return self._status(loop, kv.term_of(answer), kv.revision_of(answer), state_hash="", quorum_ok=True)

    @property
    def home(self) -> str | None:
        """The host and port of the server that this client is using, or None while no server responds."""
        self._caller.running_loop().check()
        return None if self._gateway.all_failed else self._gateway.server

    @property
    def has_created_group(self) -> bool:
        return cast(EtcdEngine, self._caller.running_loop().engine).has_created_group

    def groups(self) -> list[str]:
        names = []
        request = {**kv.under(ROOT), "limit": 1, "keys_only": True}
        with cast(EtcdView, self._caller.view).reading(None) as deadline:
            while found := kv.pairs_of(self._gateway.call("kv/range", request, deadline)):
                segment = found[0].key.removeprefix(ROOT).partition(b"/")[0]
                names.append(unquote(segment))
                request["key"] = kv.under(ROOT + segment + b"/")["range_end"]
        return sorted(names)

    def health(self) -> Health:
        return _EtcdHealth(self._caller, self._caller.group, self._local_host)

    def _make_gateway(self) -> Gateway:
        # The timeout must leave time to fail over past unresponsive servers before the session is in jeopardy.
        return Gateway(self._address, timeout=min(2.0, max(0.5, self._options.session_ttl / 5)))

    def _make_loop(self) -> Loop:
        # A stop or a failed start closes the gateway, and a forked child must not use its connections or locks.
        self._gateway = gateway = self._make_gateway()
        wakeups = GatewayWakeups(gateway)

        def build(loop: Loop, rng: random.Random) -> EtcdEngine:
            engine = EtcdEngine(loop, gateway, wakeups.poller, self._layout, self._options, self._caller.owner)
            engine.own.leaving = self.role is Role.READER  # which opens no session
            return engine

        return Loop(self._caller.name, wakeups, build, beat=self._options.keepalive)

    def _make_view(self, loop: Loop) -> GroupView:
        return EtcdView(self._caller, loop, self._gateway, self._layout)

    def _await_attached(self, loop: Loop, deadline: float) -> bool:
        if self.role is Role.READER:
            try:
                return bool(cast(EtcdView, self._caller.view).probe(deadline))
            except Unavailable:
                return False
        return bool(loop.when(lambda: loop.engine.own.is_open or None, deadline))


class _EtcdHealth(Health):
    _backend = "etcd"

    def _make_report(self, loop: Loop) -> dict[str, Any]:
        self._fully_started()
        return {**etcd_report(cast(EtcdView, self._caller.view), PROBE_SECONDS), "node": self._caller.name}

    def _why_not_ready(self, loop: Loop) -> str:
        view = cast(EtcdView, self._caller.view)
        return "" if view.is_ready() else view.gateway.report()

    def _why_not_leader(self, loop: Loop) -> str:
        return "the Raft leader is an etcd server"
