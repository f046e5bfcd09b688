"""Reads the config key that records the last pause or resume of a job. `coord._features.jobs.operations` writes it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from coord._consensus.machine.job_usage import RETRY_DELAYS
from coord._consensus.wire.job_summary import number_in, text_in

#: The key is under the job's retry delays, so that it needs no new permission and counts towards the quota for jobs.
#: It is one level deeper, because earlier releases delete unknown retry delays.
PAUSE_SUFFIX = "/!/paused!"


class Pause(NamedTuple):
    """A pause of a job. Times are Unix timestamps."""

    name: str
    by: str
    reason: str
    since: float
    #: When the pause ends by itself; None if it lasts until a resume.
    until: float | None
    #: Who resumed the job, at the time `until`; "" if it has not been resumed.
    resumed_by: str = ""

    def is_active(self, now: float) -> bool:
        return not self.resumed_by and (self.until is None or now < self.until)


def pause_path(name: str) -> str:
    return RETRY_DELAYS + name + PAUSE_SUFFIX


def read_pause(path: str, value: object) -> Pause | None:
    """Return the pause that is stored at the config key `path`, or None if the key has no valid pause."""
    if not (isinstance(value, dict) and path.startswith(RETRY_DELAYS) and path.endswith(PAUSE_SUFFIX)):
        return None
    name, since = path[len(RETRY_DELAYS) : -len(PAUSE_SUFFIX)], number_in(value.get("since"))
    by, reason, resumed_by = (text_in(value.get(field)) for field in ("by", "reason", "resumed_by"))
    return None if since is None else Pause(name, by, reason, since, number_in(value.get("until")), resumed_by)


def active_pauses(pauses: Iterable[Pause | None], now: float) -> dict[str, Pause]:
    """Return the pauses that are in effect, by job name."""
    return {pause.name: pause for pause in filter(None, pauses) if pause.is_active(now)}
