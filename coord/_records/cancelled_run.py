"""The record of a cancelled run that still holds locks. `coord._extensions.jobs.inner_locks` writes it."""

from contextlib import suppress
from typing import NamedTuple

from coord._consensus.machine.records import KeyRecord
from coord._consensus.machine.values import decode_value
from coord._records.stored_values import text_in
from coord.errors import UnstorableValue

#: The prefix of one ephemeral key for each run.
CANCELLED_RUNS = "coord/once-cancelled/"


class CancelledRun(NamedTuple):
    #: The name of the job, or of the schedule set.
    job: str
    #: The run and its locks, as messages show them.
    run: str
    locks: str
    #: The coordinator that holds the locks.
    by: str

    @property
    def text(self) -> str:
        return (
            f"The cancelled run for {self.run} still holds {self.locks} in {self.by}, so later runs may wait or skip "
            "their work."
        )


def decode_cancelled_run(record: KeyRecord) -> CancelledRun | None:
    """Return the run in `record`, or None if it is malformed. Any writer can create keys under the prefix."""
    with suppress(UnstorableValue):
        if isinstance(fields := decode_value(record.value), dict):
            run = CancelledRun(*(text_in(fields.get(field)) for field in CancelledRun._fields))
            return run if all(run) else None
    return None
