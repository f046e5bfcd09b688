"""Reads and formats the config keys that record the last pause of a job.

`coord._extensions.jobs.operations` writes them.

A timed pause ends when its key expires, so no machine compares its own clock with the writer's. A second key keeps
the pause on record afterwards.
"""

from collections.abc import Iterable
from typing import Any, NamedTuple

from coord._consensus.machine.job_usage import RETRY_DELAYS
from coord._consensus.names import MARKER, set_of
from coord._records.stored_values import number_in, text_in

#: The keys are under the job's retry delays, so that they need no new permission and count towards the quota for jobs.
#: They are one level deeper, so that they are not mistaken for retry delays. That is also where the job NAME/!
#: has its retry delays, but an encoded period key never contains "!".
_LEVEL = f"{MARKER}/"
_PAUSED = f"{_LEVEL}paused!"
_EXPIRED = f"{_LEVEL}expired!"
_SUFFIXES = _PAUSED, _EXPIRED


class Pause(NamedTuple):
    """A pause of a job. Times are Unix timestamps from the writer's clock."""

    name: str
    by: str
    reason: str
    since: float
    #: A deadline for the reader's own clock. None if only a change or the expiry of the pause's key ends the pause.
    until: float | None
    #: When the pause ends or has ended, for display; None if it lasts until a resume.
    ends: float | None
    #: Who resumed the job, at the time `ends`; "" if it has not been resumed.
    resumed_by: str = ""
    #: This is the copy that outlives a timed pause. It applies only if the pause's own key is gone.
    has_expired: bool = False

    def is_active(self, now: float) -> bool:
        return not (self.resumed_by or self.has_expired) and (self.until is None or now < self.until)

    def as_json(self) -> dict[str, Any]:
        """Return the fields that commands and the dashboard report, which a pause's keys also store."""
        who = {"name": self.name, "by": self.by, "reason": self.reason}
        return {**who, "since": self.since, "until": self.ends, "resumed_by": self.resumed_by}

    def as_expiring(self, host: str | None) -> dict[str, Any]:
        """Return the value of a key whose TTL ends the pause. The machine `host` may also use its clock."""
        return self.as_json() | {"until": None, "ends": self.ends, "host": host}


def pause_scopes(name: str) -> list[str]:
    """Return the names whose pauses apply to the job `name`: its own, and that of its set if it is an item."""
    return sorted({set_of(name), name})


def marks_prefix(name: str) -> str:
    """Return the prefix of the keys that mark the job `name`, or an item of that set, as paused or ended."""
    return RETRY_DELAYS + name + _LEVEL


def pause_path(name: str) -> str:
    return RETRY_DELAYS + name + _PAUSED


def expired_pause_path(name: str) -> str:
    return RETRY_DELAYS + name + _EXPIRED


def is_pause_path(path: str) -> bool:
    return path.endswith(_SUFFIXES) and path.startswith(RETRY_DELAYS)


def paused_job(path: str) -> str:
    """Return the job whose pause is at the config key `path`."""
    return path.removeprefix(RETRY_DELAYS).rpartition(_LEVEL)[0]


def read_pause(path: str, value: object, host: str | None = None) -> Pause | None:
    """Return the pause that is stored at the config key `path`, or None if the key has no valid pause.

    `host` is the name of the member on the reader's machine, if any. TTLs can pause while no member is running, so
    the machine of a single-member group also measures its own pauses with its clock.
    """
    if not (isinstance(value, dict) and is_pause_path(path)) or (since := number_in(value.get("since"))) is None:
        return None
    by, reason, resumed_by = (text_in(value.get(field)) for field in ("by", "reason", "resumed_by"))
    until = number_in(value.get("until"))
    ends = number_in(value.get("ends", until))
    if host is not None and value.get("host") == host:
        until = ends
    return Pause(paused_job(path), by, reason, since, until, ends, resumed_by, path.endswith(_EXPIRED))


def last_pauses(pauses: Iterable[Pause | None]) -> dict[str, Pause]:
    """Return the last pause of each job, by name. It may be over."""
    return {pause.name: pause for pause in sorted(filter(None, pauses), key=lambda pause: not pause.has_expired)}


def active_pauses(pauses: Iterable[Pause | None], now: float) -> dict[str, Pause]:
    """Return the pauses that are in effect, by job name."""
    return {pause.name: pause for pause in filter(None, pauses) if pause.is_active(now)}
