"""The `JobSource` of the dashboard and of `coord status`, which must work even if some values are malformed."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any

from coord._client.view import ConfigReader
from coord._consensus.machine.job_selection import RECENT
from coord._consensus.machine.records import KeyRecord
from coord._extensions.jobs.selection import select_records
from coord._features.calls.config_writes import Entry, entry_of
from coord._logs.logs import Log
from coord._platform.clock import timestamp
from coord._records.job_state import JobHolder
from coord.errors import UnstorableValue

_log = Log("coord.jobs")


class ConfigSource:
    """A `JobSource` that needs no coordinator. Its scans skip the values that cannot be decoded."""

    #: No error is tolerated, because an incomplete listing would hide problems.
    errors: tuple[type[Exception], ...] = ()

    def __init__(
        self,
        config: ConfigReader,
        holders: Callable[[], dict[str, JobHolder]],
        host: str | None = None,
        clock_error: float = 0.0,
    ) -> None:
        self.config = config
        self.host = host
        self._holders = holders
        self._clock_error = clock_error

    def now(self) -> float:
        return timestamp() - self._clock_error

    def warn(self, text: str) -> None:
        _log.warning(text)

    def read(self, path: str, linearizable: bool) -> tuple[Any, int]:
        record = self.config.get(path)
        return (None, 0) if record is None else (entry_of(path, record).value, record.revision)

    def items(self, prefix: str) -> Iterable[tuple[str, Any]]:
        return [(entry.key, entry.value) for entry in self.entries(prefix)]

    def entries(self, prefix: str) -> Iterable[Entry]:
        return valid_entries(self.config.range(prefix)[1])

    def recent_records(self, prefix: str) -> Iterable[Entry]:
        return valid_entries(select_records(self.config, prefix, RECENT))

    def holders(self, prefix: str = "") -> dict[str, JobHolder]:
        return {name: holder for name, holder in self._holders().items() if name.startswith(prefix)}

    def holder(self, name: str) -> JobHolder | None:
        return self._holders().get(name)


def valid_entries(rows: Iterable[tuple[str, KeyRecord]]) -> Iterator[Entry]:
    for key, record in rows:
        with suppress(UnstorableValue):  # any writer can create keys under the prefixes of jobs
            yield entry_of(key, record)
