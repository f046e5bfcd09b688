"""A conditional write of records, which a coordinator or a command's control connection can commit."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from coord._records.job_keys import is_backfill_path
from coord._records.job_record import DETAILS, RunRecord


class Put(NamedTuple):
    key: str
    value: Any
    ttl: float | None = None


class Update(NamedTuple):
    """A transaction on the config map."""

    #: The revisions that config keys must have; 0 means absent.
    revisions: dict[str, int]
    puts: list[Put]
    deletes: Sequence[str] = ()

    def without_details(self) -> Update:
        """Return the update without tracebacks, earlier attempts and the key of the latest backfill."""
        puts = [
            put._replace(value=RunRecord(put.value).without(*DETAILS).stored) if isinstance(put.value, dict) else put
            for put in self.puts
            if not is_backfill_path(put.key)
        ]
        return self._replace(puts=puts)
