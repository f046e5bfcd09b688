"""Reads the jobs for `coord status` from a member of 0.9.0 or earlier, which cannot select the worst ones itself."""

from __future__ import annotations

from itertools import islice
from typing import Any

from coord._backends.control.client import ControlClient
from coord._backends.control.job_listing import WorstJobs, worst_jobs
from coord._features.jobs.listing import list_jobs
from coord._platform.clock import clock
from coord.cli.connection.job_store import ControlStore

#: The most keys that are read under one prefix. The member runs in a worker of the application, and `--watch` asks
#: it every second.
_KEYS_MAX = 1000


class _TooMany(Exception):
    """The member has too many records for a quick listing."""


class _BoundedStore(ControlStore):
    #: No error is tolerated, because a warning on stderr would disturb the display of `--watch`.
    errors: tuple[type[Exception], ...] = ()

    def __init__(self, client: ControlClient, deadline: float, *, is_local: bool) -> None:
        super().__init__(client, is_local=is_local)
        self._deadline = deadline

    def _call(self, operation: str, **arguments: Any) -> Any:
        with self._connect() as client:
            if clock() > self._deadline:
                raise client.timeout_error()
            return client.call(operation, 0.0, **arguments)

    def _list(self, operation: str, prefix: str) -> list[Any]:
        with self._connect() as client:
            items = client.stream(operation, reply_timeout=max(0.0, self._deadline - clock()), prefix=prefix)
            found = list(islice(items, _KEYS_MAX + 1))
        if len(found) > _KEYS_MAX:
            raise _TooMany
        return found


def read_worst_jobs(client: ControlClient, limit: int, deadline: float, *, is_local: bool) -> WorstJobs | None:
    """Return `worst_jobs`, or None if there are too many records. Raises CommandError after `deadline`."""
    store = _BoundedStore(client, deadline, is_local=is_local)
    try:
        return worst_jobs(list_jobs(store), store.now(), limit)
    except _TooMany:
        return None
