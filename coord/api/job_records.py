"""The config keys, states and defaults of job records, shared by the library and `coord once`."""

from __future__ import annotations

import time
from contextlib import suppress
from urllib.parse import quote, unquote

from coord.errors import ConfigurationError
from coord.system.texts import plain

#: What came of a call: `JobRun.outcome`.
RAN, DONE, BUSY, RESTING, GIVEN_UP, NOT_NOW = "ran", "done", "busy", "resting", "given_up", "not_now"
#: `state` of a record.
RUNNING, FAILED = "running", "failed"

#: In the config map, each followed by the job's name: the records of its runs, see `record_path`; the key under which
#: it last began by itself; and keys under which it may not begin again yet.
RECORDS, NEWEST, RESTS = "coord/once/", "coord/once-newest/", "coord/once-rests/"
#: What comes before the job's name in that of its lock.
LOCK = "once:"
#: Seconds for which the group remembers older periods, unless told otherwise; and for which a job that failed rests.
KEEP_SECONDS, RETRY_SECONDS = 172_800.0, 60.0
#: Bytes of a key, as the config map has it.
_KEY_BYTES_MAX = 200


def record_path(name: str, key: str) -> str:
    """Where the record of the job `name` under `key` is."""
    # Names of jobs may hold slashes, so the last part must not.
    return f"{RECORDS}{name}/{quote(key, safe='')}"


def retry_path(name: str, key: str) -> str:
    """Return the config key that exists while a failed run must not be retried yet."""
    return f"{RESTS}{name}/{quote(key, safe='')}"


def job_of(path: str) -> tuple[str, str]:
    """The job and the key whose record is at `path`."""
    name, _, key = path.removeprefix(RECORDS).rpartition("/")
    return name, unquote(key)


def timestamp() -> float:
    """Return the time for a record, in seconds since 1970. It is only displayed: no rule depends on it."""
    return time.time()


def check_key(key: object) -> str:
    """Return the period key as a plain str. ConfigurationError if it is invalid."""
    key = plain(key)
    with suppress(UnicodeEncodeError):  # a lone surrogate
        if isinstance(key, str) and 0 < len(quote(key, safe="")) <= _KEY_BYTES_MAX:
            return key
    raise ConfigurationError(
        f"key={key!r:.100}: expected a string that names the period, such as '2026-12-20'. It must be valid Unicode, "
        f"and have 1 to {_KEY_BYTES_MAX} bytes when percent-encoded."
    )
