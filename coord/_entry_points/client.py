"""`coord.connect` and `coord.Client`: the full coordinator API for a process that does not run a member."""

from collections.abc import Sequence
from datetime import timedelta
from functools import partial
from typing import Literal

from coord._backends.client import ClientBackend, check_addresses
from coord._backends.extras import loading
from coord._backends.stores import store_of
from coord._consensus.security.keys import Keys
from coord._coordinator.coordinator import Coordinator, backend_of
from coord._coordinator.unserved import ask_group
from coord._features.calls.caller import Caller
from coord._text.strings import plain
from coord.metrics.default_registry import Registry
from coord.options import Options, options_or_default


def connect(
    addresses: Sequence[str] | str,
    *,
    group: str = "coord",
    name: str | None = None,
    options: Options | None = None,
    cache: Sequence[str] = (),
    timeout: float | timedelta = 30.0,
    keys: Keys | None = None,
    registry: Registry | None = None,
    metrics: int | str | None = None,
    serve: bool | None = None,
) -> Client:
    """Connect to a group and return the started `Client`.

    Takes the same arguments as `Client`. See `Client.start` for `timeout` and the errors.
    """
    client = Client(
        addresses,
        group=group,
        name=name,
        options=options,
        cache=cache,
        keys=keys,
        registry=registry,
        metrics=metrics,
        serve=serve,
    )
    return client.start(timeout)


class Client(Coordinator):
    """A client of a group. It has the same API as `coord.Node`, but does not vote, store data or listen on a port.

    The client is attached to one member at a time and sends its reads to that member. If the connection is lost, the
    client attaches to another member and keeps its session, locks and watches.

    Reads are current, except for keys in `cache`. They block until the member has answered, which needs a quorum unless
    they pass `max_age`. `timeout=0` therefore fails, except for keys in `cache` or reads from memory.

    The constructor does not connect. Call `start`, or use a `with` statement.

    A client with `cache` can get a result that is newer than its cache, from an uncached read, a `Conflict`, a watch
    event or a lock grant. The next cached read could then return older data, so the client bypasses the cache until it
    has caught up, which takes one or two round trips. Reading an uncached key can thus slow down the cached ones, so
    include all keys that you read often. A cache that has caught up keeps serving reads while no member is reachable.

    A `coord.Node` with `voters`, with `mode="process"`, or with a `data_dir` under gevent is a client of its own
    member, and has no `cache`. Any other `Node` uses its member directly, and is called a `Node` on a thread here. When
    a write returns on a `Node` on a thread, that node's watches have already received the event. On a client the event
    arrives shortly afterwards, so a conflating watch may report more intermediate values.

    A `Node` on a thread and an etcd client report the events of one revision in the transaction's order, and other
    clients in key order. In `Compacted.revision`, such a `Node` reports the newest revision that it has discarded, and
    a client may report a later revision. On PostgreSQL, every process has a copy of the state, so its reads and watches
    behave like those of a `Node` on a thread.

    `health().why_not_raft_leader()` refers to the coordinator's own member, or to the member that the workers share. It
    never passes on a client that connects to endpoints.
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
        serve: bool | None = None,
    ) -> None:
        """Create a client without connecting it. `coord.from_env` describes the arguments that are not listed here.

        addresses: the addresses at which this client can reach members. One is enough, because the client discovers
            the others. The client picks one address at random as its preferred member, or an "ipc:" address if there is
            one, and uses other members only while that member is unavailable. It switches back 10 to 20 s after that
            member has recovered, or minutes later if the outage was long or repeated. "dns+tcp://HOST:PORT" uses all
            addresses of HOST, and resolves the name again whenever the client needs another member. A string such as
            "etcd://10.0.0.5:2379,10.0.0.6:2379" connects to an etcd cluster, and
            "postgresql://USER:PASSWORD@HOST/DATABASE" stores the group in PostgreSQL.
        name: the name that identifies this client to other processes: 1 to 54 printable ASCII characters, without
            spaces or "~". Several clients may share a name. Defaults to the host name and the process id.
        cache: key prefixes to cache. The client reads these keys from a local copy, which the attached member keeps up
            to date. The cache reflects everything that this client has written or read under the prefix, but may
            otherwise lag slightly behind uncached reads.
        keys: this process's CURVE key and the members' public keys, if the group uses them. See `coord.Keys`.
        home: which member to attach to. "leader" selects the leader, which saves one network hop per write. "any"
            selects an "ipc:" address if `addresses` lists one, and otherwise any member, to spread the load.
        registry: pass a registry, such as `prometheus_client.REGISTRY`, to get the metrics of this client's writes,
            locks, jobs and elections. The `node` label is set to `name`.
        metrics: if the port is in use, the start fails with ConfigurationError.
        serve: as for `coord.open`.

        Raises ConfigurationError for an invalid argument.
        """
        name = plain(name)
        super().__init__(Caller("", plain(group), options_or_default(options), self.status))
        self._caller.serving.set_argument(serve)
        new_client = partial(Client, addresses, group=group, options=options, keys=keys)
        self._caller.serving.ask_group = partial(ask_group, self._caller, new_client)
        store, url = store_of(addresses) or (None, "")
        backend = ClientBackend
        if store == "etcd":
            with loading("etcd"):
                from coord._backends.etcd.backend import EtcdBackend
            backend = EtcdBackend
        elif store == "PostgreSQL":
            with loading("PostgreSQL"):
                from coord._backends.postgres.backend import PostgresBackend
            backend = PostgresBackend
        addresses = [url] if store else check_addresses(addresses)
        self._backend = backend(
            self, addresses, name=name, cache=cache, keys=keys, home=home, registry=registry, metrics=metrics
        )

    @property
    def home(self) -> str | None:
        """The name of the attached member, or None. On etcd or PostgreSQL, the server's host and port."""
        self._caller.await_start(None)  # first, because the start may install a temporary group's backend
        return backend_of(self).home

    def __repr__(self) -> str:
        return f"coord.Client({self.name!r}, group={self.group!r})"
