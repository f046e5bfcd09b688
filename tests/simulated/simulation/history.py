"""Records the clients' operations and results, for the linearizability check at the end of the run."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from coord.testing import history as records
from coord.testing.history import UNSAID, Change, Found, History, Operation
from coord.testing.linearizability import check_config
from coord.testing.process import SimProcess
from support.checkers.revisions import check_revisions

if TYPE_CHECKING:
    from simulated.simulation.simulator import GroupSimulation

#: The limits for the linearizability search: operations, and writes with an unknown outcome among them.
_PART_MAX, _UNKNOWN_MAX = 100, 3

_KINDS = {
    "get": records.GET,
    "put": records.PUT,
    "delete": records.DELETE,
    "transaction": records.TRANSACTION,
}


@dataclass(slots=True, eq=False)
class ClientOperation:
    """One operation of one client."""

    #: "get", "put", "delete" or "transaction". Only the state model checks the kind "other".
    kind: str
    #: The new value of each key. None means that the key is deleted or read.
    changes: dict[str, bytes | None]
    #: The revision that each key must have for the write to succeed.
    required: dict[str, int] = field(default_factory=dict)
    operation: Operation | None = None

    def __str__(self) -> str:
        changes = ", ".join(f"{key}={value!r}" for key, value in self.changes.items())
        required = f" if {self.required}" if self.required else ""
        return f"{self.kind} {changes}{required}"


class Histories:
    def __init__(self, sim: GroupSimulation) -> None:
        self._sim = sim
        self._history = History()
        #: The number of operations started.
        self.count = 0

    def begin(self, client: str, process: SimProcess, call: ClientOperation) -> None:
        self.count += 1
        if call.kind == "other":
            return
        kind = records.COMPARE_AND_SET if call.kind == "put" and call.required else _KINDS[call.kind]
        whole = kind == records.TRANSACTION
        key = "" if whole else next(iter(call.changes))
        puts = {name: value for name, value in call.changes.items() if value is not None}
        call.operation = self._history.begin(
            self._sim.timeline.now,
            client,
            kind,
            key,
            value=UNSAID if whole or kind not in (records.PUT, records.COMPARE_AND_SET) else call.changes[key],
            puts=puts if whole else None,
            deletes=[name for name, value in call.changes.items() if value is None] if whole else (),
            requires=call.required,
            process=f"{process.name}{process.start_number}",
        )

    def end(
        self,
        call: ClientOperation,
        outcome: str,
        *,
        revision: int = 0,
        changed: int = 0,
        found: tuple[str, tuple[bytes | None, int] | None] | None = None,
    ) -> None:
        """Record the outcome. `found` is (key, (value, revision) or None): a read's result, or a write's conflict."""
        operation, history, now = call.operation, self._history, self._sim.timeline.now
        if operation is None:
            return
        if outcome == "ok" and call.kind == "get":
            assert found is not None
            history.ok(now, operation, found=_found(found[1]))
        elif outcome == "ok":
            history.ok(now, operation, revision=revision if changed else 0, existed=_existed(call, changed))
        elif outcome == "conflict":
            assert found is not None
            history.conflict(now, operation, key=found[0], found=_found(found[1]))
        elif outcome == "unknown":
            history.unknown(operation)
        else:
            history.failed(operation)

    def local(self, client: str, process: SimProcess, key: str, found: tuple[bytes, int] | None) -> None:
        now = self._sim.timeline.now
        owner = f"{process.name}{process.start_number}"
        operation = self._history.begin(now, client, records.LOOK, key, process=owner)
        self._history.ok(now, operation, found=_found(found), at=process.replica.machine.applied_index)

    def check_end(self) -> None:
        """Check the history's revisions against the committed log, and then search for a linearization.

        The search does not rely on revisions. To make sure that it ends, it covers only small parts of the history that
        have few writes with an unknown outcome.
        """
        operations = self._history.operations
        changes = [
            Change(made.revision, made.key, None if made.record is None else made.record.value, made.record is None)
            for made in self._sim.truth.changes
            if made.key.startswith("k")
        ]
        check_revisions(operations, changes).require_ok()
        if self._sim.knobs.transactions:
            parts = [operations]
        else:
            by_key: dict[str, list[Operation]] = {}
            for operation in operations:
                by_key.setdefault(min(operation.keys), []).append(operation)
            parts = list(by_key.values())
        for part in parts:
            unknown = sum(op.outcome == records.UNKNOWN for op in part)
            if len(part) <= _PART_MAX and unknown <= _UNKNOWN_MAX:
                check_config(part).require_ok()
                self._sim.truth.note("history searched")
            else:
                self._sim.truth.note("history too large for a search")


def _found(found: tuple[bytes | None, int] | None) -> Found | None:
    return None if found is None else Found(found[0], found[1])


def _existed(call: ClientOperation, changed: int) -> bool | None:
    return bool(changed) if call.kind == "delete" else None
