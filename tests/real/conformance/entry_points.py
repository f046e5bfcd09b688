"""The entry points, and the table of unsupported features. Both are read from docs/reference/backends.md."""

from __future__ import annotations

import re
from dataclasses import dataclass

from support.checkout import ROOT

PAGE = ROOT / "docs" / "reference" / "backends.md"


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
    """A row of the table of unsupported features."""

    name: str
    entry_points: tuple[str, ...]
    #: The public methods that always raise, as "Class.method". Empty if only some arguments are unsupported.
    methods: tuple[str, ...]


def table(heading: str) -> list[list[str]]:
    """Return the rows of the table under `heading`."""
    section = PAGE.read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    rows = [[cell.strip() for cell in line.strip("|").split("|")] for line in section.splitlines() if line[:1] == "|"]
    assert len(rows) > 2, f"{PAGE.name} has no table under {heading!r}"
    return rows[2:]


def _code(cell: str) -> tuple[str, ...]:
    return tuple(re.findall(r"`([^`]+)`", cell))


ENTRY_POINTS = [
    EntryPoint(name, "worker" if name == "from_env" else name.removeprefix("aio-").removesuffix("-fork"))
    for row in table("Entry points")
    for name in _code(row[0])
]
UNSUPPORTED = {
    name: Feature(name, _code(where), tuple(call for call in _code(calls) if re.fullmatch(r"[A-Z]\w+\.\w+", call)))
    for name, where, calls, _ in table("Unsupported features")
}
