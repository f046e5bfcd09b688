"""Defines the names of history anomalies, and the report that a checker returns."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from coord.testing.history import HistoryViolation, Operation

#: A read missed a write that had been acknowledged, or seen by another read, before this read started.
STALE_READ = "stale read"
#: A read returned a write that had not been invoked yet, or that the replica had not applied yet.
FUTURE_READ = "read from the future"
#: A read returned the value of a write that had failed or was rejected with a conflict.
DIRTY_READ = "dirty read of a failed write"
#: A value, a delete or a revision that no recorded write explains.
NEVER_WRITTEN = "never written"
#: A value other than the one written at that revision.
WRONG_VALUE = "wrong value"
#: A conditional write overwrote a newer change that its client had not seen.
LOST_UPDATE = "lost update"
#: Two writes with the same condition both succeeded, although the condition could only be true for one of them.
TWO_WINNERS = "two winners of a compare-and-set"
#: Only some of a transaction's changes were visible.
SPLIT_TRANSACTION = "split transaction"
#: A write reported a conflict although its condition was met.
FALSE_CONFLICT = "false conflict"
#: The order of the revisions contradicts the times at which the operations ran.
OUT_OF_ORDER = "revisions out of order"
#: Two writes have the same revision.
REVISION_REUSED = "revision used twice"
#: One write was applied at two revisions.
WRITTEN_TWICE = "written twice"
#: An acknowledged write is not in the log.
LOST_WRITE = "lost write"
#: `created` or `version` is inconsistent with the history.
WRONG_VERSION = "wrong version"
#: A delete reported that its key existed when it did not, or the other way round.
WRONG_DELETE = "wrong result of a delete"
#: A local read returned older state than an earlier read in the same process.
WENT_BACK = "non-monotonic local read"
#: A local read missed an earlier write by the same process.
OWN_WRITE_NOT_SEEN = "own write not seen"
WATCH_GAP = "watch gap"
WATCH_DUPLICATE = "watch duplicate"
WATCH_REORDER = "watch reorder"
#: A watch reported a change that is outside its range, or that never happened.
WATCH_FOREIGN = "unexpected watch event"

#: How many anomalies a report prints.
_SHOWN = 10


@dataclass(slots=True, frozen=True)
class Anomaly:
    name: str
    text: str
    operations: tuple[Operation, ...] = ()

    def __str__(self) -> str:
        return "\n    ".join([f"{self.name}: {self.text}", *map(str, self.operations)])


@dataclass(slots=True)
class Report:
    """The anomalies that a checker found. Tests call `require_ok`."""

    anomalies: list[Anomaly] = field(default_factory=list)
    #: How many operations or events were checked. If there were none, the report proves nothing.
    checked: int = 0

    @property
    def ok(self) -> bool:
        return not self.anomalies

    @property
    def names(self) -> set[str]:
        return {anomaly.name for anomaly in self.anomalies}

    def add(self, name: str, text: str, operations: Sequence[Operation] = ()) -> None:
        self.anomalies.append(Anomaly(name, text, tuple(operations)))

    def require_ok(self) -> None:
        if self.anomalies:
            raise HistoryViolation(str(self))

    def __str__(self) -> str:
        if not self.anomalies:
            return f"no anomalies in {self.checked} operations or events"
        shown = [str(anomaly) for anomaly in self.anomalies[:_SHOWN]]
        omitted = len(self.anomalies) - len(shown)
        return "\n".join(shown + ([f"and {omitted} more"] if omitted else []))
