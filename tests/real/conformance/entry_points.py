"""The entry points, and the table of unsupported features. Both are read from docs/reference/entry-points.md."""

from __future__ import annotations

import re
from dataclasses import dataclass

from support.checkout import ROOT

PAGE = ROOT / "docs" / "reference" / "entry-points.md"


@dataclass(frozen=True)
class EntryPoint:
    """One way to use coord."""

    name: str
    #: How the synchronous coordinator is created: the name of an entry point that does not use asyncio.
    backend: str

    @property
    def is_aio(self) -> bool:
        return self.name != self.backend

    @property
    def is_etcd(self) -> bool:
        return self.backend == "etcd"

    @property
    def is_member(self) -> bool:
        """Whether the coordinator is a member on a thread, which reads its own copy of the state."""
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
        """Whether one of `names` is this entry point or its backend. "aio" matches all that use asyncio."""
        return self.name in names or self.backend in names or (self.is_aio and "aio" in names)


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


ENTRY_POINTS = [EntryPoint(name, name.removeprefix("aio-")) for row in table("Entry points") for name in _code(row[0])]
UNSUPPORTED = {
    name: Feature(name, _code(where), tuple(call for call in _code(calls) if re.fullmatch(r"[A-Z]\w+\.\w+", call)))
    for name, where, calls, _ in table("Unsupported features")
}
