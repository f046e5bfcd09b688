"""Tracks how much space job keys use in the config map, in total and per job.

`coord._consensus.machine.quotas` enforces the limits.

The numbers follow from the keys and values, so they are not part of snapshots or of the state hash.
"""

from collections.abc import Iterable

from coord._consensus.machine import fields
from coord._consensus.machine.limits import RECORD_OVERHEAD_BYTES
from coord._consensus.machine.records import Write

#: The prefixes of the keys that jobs write, each followed by the job's name. RECORDS and RETRY_DELAYS continue with a
#: slash and a period key, and store the period's record and retry delay. NEWEST stores the key of the current period.
JOB_KEYS = RECORDS, NEWEST, RETRY_DELAYS = "coord/once/", "coord/once-newest/", "coord/once-rests/"
#: A substring of all three prefixes. Puts of keys that contain it skip the fast path; `in` is the cheapest test.
JOB_STEM = "coord/once"


class JobUsage:
    """The number of keys and bytes that jobs use, counted in the same way as for `Limits`.

    An instance can also represent the change in usage caused by a list of writes, so the numbers may be negative.
    """

    __slots__ = ("by_job", "bytes", "keys")

    def __init__(self, writes: Iterable[Write] = ()) -> None:
        self.keys = self.bytes = 0
        #: The number and the bytes of each job's records. Jobs without records are left out.
        self.by_job: dict[str, tuple[int, int]] = {}
        self.count(writes)

    def count(self, writes: Iterable[Write]) -> None:
        """Update the usage with `writes`, ignoring keys that do not belong to jobs."""
        for key, before, after in writes:
            if not key.startswith(JOB_KEYS):
                continue
            keys = (after is not None) - (before is not None)
            size = keys * (len(key.encode()) + RECORD_OVERHEAD_BYTES)
            size += (0 if after is None else len(after[fields.ROW_VALUE])) - (
                0 if before is None else len(before[fields.ROW_VALUE])
            )
            self.keys += keys
            self.bytes += size
            if key.startswith(RECORDS):
                name = key[len(RECORDS) :].rpartition("/")[0]
                own_keys, own_bytes = self.by_job.pop(name, (0, 0))
                if own_keys + keys or own_bytes + size:
                    self.by_job[name] = own_keys + keys, own_bytes + size
