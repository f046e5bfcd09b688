"""The config keys that ask a serving worker to run a schedule now."""

import os
import shlex
from datetime import datetime
from typing import Any, NamedTuple

from coord._consensus.names import item_of, set_of
from coord._records.stored_values import text_in

#: The prefix of triggers. The job's name, a slash and a random id follow.
TRIGGERS = "coord/once-triggers/"


class Trigger(NamedTuple):
    """A request to run a schedule now. See `coord._extensions.jobs.triggers`."""

    path: str
    revision: int
    by: str
    #: In ISO 8601, or "" for the latest due time.
    due: str
    #: Whether a completed run is repeated.
    again: bool


def new_trigger_path(name: str) -> str:
    return f"{TRIGGERS}{name}/{os.urandom(8).hex()}"


def triggered_job(path: str) -> str:
    """Return the job whose trigger is at the config key `path`."""
    return path.removeprefix(TRIGGERS).rpartition("/")[0]


def run_command(job: str, key: str) -> str:
    """Return the shell command that runs a schedule or an item for the period key `key`, and for no other."""
    item = [f"--item={shlex.quote(item_of(job))}"] if item_of(job) else []
    return " ".join(["coord job run", shlex.quote(set_of(job)), *item, f"--due={shlex.quote(key)}"])


def trigger_fields(by: str, due: datetime | None, again: bool) -> dict[str, Any]:
    return {"by": by, "due": "" if due is None else due.isoformat(), "again": again}


def read_trigger(path: str, value: object, revision: int) -> Trigger | None:
    """Return the trigger at the config key `path`, or None if it has been answered or is malformed."""
    if not isinstance(value, dict) or "by" not in value:
        return None
    return Trigger(path, revision, text_in(value["by"]), text_in(value.get("due")), bool(value.get("again")))
