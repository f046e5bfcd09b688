"""The rows of the status report that problems are found in. Durations are in seconds.

Members send these rows as JSON to clients of other releases, so a new field must be optional.
"""

from dataclasses import dataclass
from typing import TypedDict

from coord._records.command_holder import CommandFields


@dataclass(frozen=True)
class Rows[Row]:
    """The first rows of a list, and the length of the whole list."""

    listed: list[Row]
    total: int

    @property
    def unlisted(self) -> int:
        return self.total - len(self.listed)


class _OptionalHolderFields(CommandFields, total=False):
    cached: bool


class HolderRow(_OptionalHolderFields):
    owner: str
    token: int
    #: JavaScript rounds numbers above 2**53.
    token_text: str
    held: float


class WaiterRow(CommandFields):
    owner: str
    waited: float


class TimeoutsRow(TypedDict):
    """The calls that have timed out since a lock's last grant, and the time since the first and the last of them."""

    count: int
    first: float
    last: float


class CycleRow(TypedDict):
    """The first few of the sessions that wait for each other's locks, and the first few of those locks."""

    owners: list[str]
    owner_count: int
    locks: list[str]
    lock_count: int


class _OptionalLockFields(TypedDict, total=False):
    timeouts: TimeoutsRow
    cycle: CycleRow
    #: The first few names of an election's `on_leader` functions, in the order of its queue, if they differ.
    functions: list[str]


class LockRow(_OptionalLockFields):
    """A lock or an election."""

    name: str
    permits: int
    holders: list[HolderRow]
    holder_count: int
    queue: list[WaiterRow]
    queue_count: int


class VacancyRow(TypedDict):
    """An election without a candidate."""

    name: str
    vacant: float


class OwnerRow(TypedDict):
    name: str
    items: int


class ShardSetRow(TypedDict):
    """See `ShardSummary`."""

    name: str
    prefix: str | None
    items: int
    unowned: int
    moving: int
    owners: list[OwnerRow]
    owner_count: int


class RetryRow(TypedDict):
    """A candidate in its retry delay, which ends at the Unix time `at`."""

    owner: str
    at: float


class _OptionalFailureFields(TypedDict, total=False):
    raised: bool


class FailureRow(_OptionalFailureFields):
    """See `WorkFailure`. For a shard set, `election` is that of its planner."""

    kind: str
    name: str
    election: str
    failing: bool
    item: str
    by: str
    at: float
    retrying: list[RetryRow]
    failures: int
    error: str
    traceback: str | None
