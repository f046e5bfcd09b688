"""`coord.connect` and `coord.Client`: the whole interface of a coordinator, in a process that runs no member."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from coord.api.caller import Caller
from coord.api.coordinator import Coordinator, backend_of
from coord.metrics.default_registry import Registry
from coord.options import Options
from coord.runtime.client import ClientBackend, check_addresses
from coord.runtime.extras import loading_etcd
from coord.security.keys import Keys
from coord.system.texts import plain


def connect(
    addresses: Sequence[str] | str,
    *,
    group: str = "coord",
    name: str | None = None,
    options: Options | None = None,
    cache: Sequence[str] = (),
    timeout: float = 30.0,
    keys: Keys | None = None,
    registry: Registry | None = None,
    metrics: int | str | None = None,
) -> Client:
    """Attach to a group as a client; returns the started `Client`. The arguments are those of `Client`; `timeout` and
    errors are those of `Client.start`."""
    client = Client(
        addresses, group=group, name=name, options=options, cache=cache, keys=keys, registry=registry, metrics=metrics
    )
    return client.start(timeout)


class Client(Coordinator):
    """A client of a group: the same interface as a `coord.Node`, without a vote, a disk, or a port.

    It is attached to one member at a time, its home, and asks that member for everything it reads. When it loses its
    home, it attaches to another member, and keeps its session, locks and watches. Plain reads never go back in time,
    and include what this client wrote. They block until the home answers, and raise `Unavailable` if no member does.

    Making a client starts nothing; `start`, or a `with` statement, does.
    """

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
        registry: Registry | None = None,
        metrics: int | str | None = None,
    ) -> None:
        """addresses: addresses of members, as this client dials them. One is enough, because the client learns the
            others from it. It draws one of these at random as its own, and uses other members only until that one
            serves again. Or "dns+tcp://HOST:PORT": all addresses of HOST, resolved again whenever the client needs
            another member. Or one text that names an etcd cluster, as "etcd://10.0.0.5:2379,10.0.0.6:2379".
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
        registry: a prometheus_client registry, such as `prometheus_client.REGISTRY`, for the metrics of this client's
            writes, locks, jobs and elections. Their label `node` is `name`. None: no metrics.
        metrics: port, or "address:port", for those metrics and the health checks; see `coord.metrics.http`.

        Raises ConfigurationError for an invalid argument.
        """
        name = plain(name)
        super().__init__(Caller("", plain(group), options if options is not None else Options(), self.status))
        if isinstance(addresses, str) and addresses.startswith(("etcd://", "etcds://")):
            with loading_etcd():
                from coord.etcd.backend import EtcdBackend, EtcdConfigMap
            self._backend = EtcdBackend(
                self, addresses, name=name, cache=cache, keys=keys, home=home, registry=registry, metrics=metrics
            )
            self.config = EtcdConfigMap(self._caller)
        else:
            self._backend = ClientBackend(
                self,
                check_addresses(addresses),
                name=name,
                cache=cache,
                keys=keys,
                home=home,
                registry=registry,
                metrics=metrics,
            )

    @property
    def home(self) -> str | None:
        """Name of the member that this client is attached to, or None. On etcd: host and port of the server."""
        return backend_of(self).home

    def __repr__(self) -> str:
        return f"coord.Client({self.name!r}, group={self.group!r})"
