"""The entry points, and the features that docs/reference/backends.md lists as unsupported on their backends."""

from dataclasses import dataclass

from support.pages import read


@dataclass(frozen=True)
class EntryPoint:
    """One way to use coord."""

    name: str
    #: How the synchronous coordinator is created: the name without "aio-" and "-fork". `from_env` is a "worker".
    backend: str

    @property
    def is_aio(self) -> bool:
        return self.name.startswith("aio-")

    @property
    def forks(self) -> bool:
        return self.name.endswith("fork")

    @property
    def is_etcd(self) -> bool:
        return self.backend == "etcd"

    @property
    def is_postgres(self) -> bool:
        return self.backend in ("postgres", "pgbouncer")

    @property
    def is_external(self) -> bool:
        """Whether another system stores the group, which then has no members."""
        return self.is_etcd or self.is_postgres

    @property
    def is_client(self) -> bool:
        """Whether the coordinator comes from `coord.connect`."""
        return self.backend in ("connect", "cache") or self.is_external

    @property
    def has_copy(self) -> bool:
        """Whether the coordinator reads its own copy of the state."""
        return self.is_member or self.is_postgres

    @property
    def is_member(self) -> bool:
        """Whether the coordinator is a member on a thread."""
        return self.backend in ("single", "node")

    @property
    def is_open(self) -> bool:
        """Whether the coordinator comes from `coord.open`."""
        return self.backend in ("open", "worker", "helper", "fork")

    @property
    def runs_member(self) -> bool:
        """Whether a member of a larger group starts and stops with the coordinator."""
        return self.backend in ("node", "process", "open", "helper", "fork")

    def matches(self, *names: str) -> bool:
        """Whether one of `names` is this entry point or its backend. "aio" and "fork" match all of their kind."""
        kind = "aio" if self.is_aio else "fork" if self.forks else self.name
        return self.name in names or self.backend in names or kind in names


@dataclass(frozen=True)
class Feature:
    """A feature that some entry points do not support."""

    name: str
    entry_points: tuple[str, ...]
    #: The public methods that always raise, as "Class.method". Empty if only some arguments are unsupported.
    methods: tuple[str, ...]


_NAMES = (
    "from_env",  # `coord.from_env(data_dir=...)` on one machine
    "single",  # `coord.Node()`: a group of one, in memory
    "node",  # `coord.Node(...)`: a member on a background thread
    "process",  # `coord.Node(..., mode="process")`: a member in a helper process
    "open",  # `coord.open(...)`, in the worker that runs the member
    "worker",  # `coord.open(...)`, in any other worker
    "helper",  # `coord.open(...)`, with the member in a helper process
    "fork",  # `coord.open(..., on_fork="attach")` before a fork, used in the child
    "connect",  # `coord.connect(addresses)`
    "cache",  # `coord.connect(addresses, cache=[...])`
    "etcd",  # `coord.connect("etcd://...")`
    "postgres",  # `coord.connect("postgresql://...")`
    "pgbouncer",  # the same, through PgBouncer with transaction pooling
    "postgres-fork",  # `coord.from_env()` with a PostgreSQL address before a fork, used in the child
    "aio-node",
    "aio-open",
    "aio-etcd",
    "aio-postgres",
)
ENTRY_POINTS = [
    EntryPoint(name, "worker" if name == "from_env" else name.removeprefix("aio-").removesuffix("-fork"))
    for name in _NAMES
]


def _methods(owner: str, names: str) -> tuple[str, ...]:
    return tuple(f"{owner}.{name}" for name in names.split())


#: Each feature's name and methods, by the first words of its row on the page.
_ROWS = {
    "[registers": ("registers", _methods("Coordinator", "register registers decide decided forget")),
    "the methods of `here.cluster`": (
        "cluster",
        _methods("Cluster", "members leader add promote demote remove replace end_session history transfer_leadership"),
    ),
    "[two-phase commit": (
        "two-phase commit",
        ("DistributedTransaction.enlist", *_methods("Transactions", "register in_doubt blocked status resolve")),
    ),
    "an ephemeral key": ("ephemeral key with a ttl", ()),
    "`config.renew`": ("renewal with another ttl", ()),
    "[three-phase commit": ("three-phase commit", ()),
    "`keys=`": ("client options", ()),
    "`cache=`": ("client cache", ()),
}


def _feature(row: str) -> Feature:
    """Return the feature that a row of the page describes. The row must be in `_ROWS`."""
    topic, members, postgres, etcd = row.strip("| ").split(" | ")
    ((name, methods),) = (feature for start, feature in _ROWS.items() if topic.startswith(start))

    def is_unsupported(entry: EntryPoint) -> bool:
        cell = etcd if entry.is_etcd else postgres if entry.is_postgres else members
        return "`Unsupported`" in cell or (cell.startswith("Only on a `coord.Node`") and entry.backend != "node")

    return Feature(name, tuple(entry.name for entry in ENTRY_POINTS if is_unsupported(entry)), methods)


_FEATURES = [_feature(line) for line in read("backends").splitlines() if "| `Unsupported`" in line]
UNSUPPORTED = {feature.name: feature for feature in _FEATURES}
