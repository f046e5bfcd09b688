"""The size limits of the replicated state. The limits are replicated too.

`apply` checks these limits and never local options, so every member returns the same reply. The constants here define
the valid range of each limit. The fixed bounds on commands are in `coord._consensus.machine.commands`.
"""

from dataclasses import astuple, dataclass, fields

#: The bytes counted for each key in addition to the key and its value. This is its table overhead, rounded up.
RECORD_OVERHEAD_BYTES = 256

_RANGES = {
    "value_bytes": (1, 1 << 20),
    "transaction_bytes": (1, 2 << 20),
    "state_bytes": (0, 1 << 40),
    "keys": (0, 10_000_000),
    "sessions": (1, 100_000),
    "lock_requests": (1, 1_000_000),
    "waiters": (0, 100_000),
}


@dataclass(slots=True, frozen=True)
class Limits:
    """Limits on the replicated state. `coord._consensus.machine.quotas` rejects a command that would exceed one.

    All members must start with the same limits, because they are part of the state hash. Raises ValueError if a limit
    is out of range.
    """

    #: The maximum size of an encoded value, in bytes; 1 to 1 MiB.
    value_bytes: int = 64 << 10
    #: The maximum total size of the keys and encoded values in one transaction, in bytes; 1 to 2 MiB.
    transaction_bytes: int = 256 << 10
    #: The maximum total size of all keys and values, in bytes, including RECORD_OVERHEAD_BYTES for each key.
    state_bytes: int = 64 << 20
    #: Number of config keys; up to 10 million.
    keys: int = 100_000
    #: Number of live sessions; 1 to 100,000.
    sessions: int = 10_000
    #: Number of lock requests, both granted and waiting; 1 to 1 million.
    lock_requests: int = 100_000
    #: Number of requests waiting for one lock; up to 100,000.
    waiters: int = 1000

    def __post_init__(self) -> None:
        for field in fields(self):
            low, high = _RANGES[field.name]
            value = getattr(self, field.name)
            if type(value) is not int or not low <= value <= high:
                raise ValueError(f"limit {field.name} must be an int from {low} to {high}, got {value!r}")

    def row(self) -> tuple[int, ...]:
        """Return the values in field order, as stored in commands and snapshots."""
        return astuple(self)


def read_limits(row: object) -> Limits:
    """Build `Limits` from the output of `Limits.row`. Raises ValueError if `row` is invalid."""
    if type(row) is not tuple or len(row) != len(_RANGES):
        raise ValueError(f"the limits must be a tuple of {len(_RANGES)} integers")
    return Limits(*row)
