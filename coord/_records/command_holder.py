"""Marks the lock requests of `coord` commands, whose owner often has the name of a member.

The request for a lock names its command in its value, because the session may be the member's own. The value of an
election belongs to the application, so there only the owner string of a command's own session has a mark.
"""

from collections.abc import Mapping
from typing import Any, TypedDict

from coord._consensus.machine.lock_table import HoldRecord, Waiting
from coord._consensus.machine.values import decode_value, encode_value
from coord._consensus.names import ELECTION
from coord._consensus.wire.owner_names import command_pid
from coord.errors import UnstorableValue

LOCK_RUN = "coord lock run"
ONCE_RUN = "coord once run"
_RUN_IF_LEADER = "coord run-if-leader"


class CommandFields(TypedDict, total=False):
    """The fields that the row of a holder or a waiter has only if it is a command."""

    command: str
    #: The command's process id on its own host, or None if that is unknown.
    pid: int | None


def command_value(command: str, pid: int | None) -> bytes:
    """Return the value for the request of `command`. The lock must not be that of an election."""
    return encode_value({"command": command, "pid": pid})


def command_fields(request: HoldRecord | Waiting) -> CommandFields:
    """Return the command that has made `request`, or no fields. Any client can store any value."""
    if request.name.startswith(ELECTION):
        return candidate_fields(request.owner)
    try:
        fields = decode_value(request.value) if request.value else None
    except UnstorableValue:
        return {}
    if not isinstance(fields, dict) or fields.get("command") not in (LOCK_RUN, ONCE_RUN):
        return {}
    pid = fields.get("pid")
    return {"command": fields["command"], "pid": pid if type(pid) is int else None}


def candidate_fields(owner: str) -> CommandFields:
    """Return the command that campaigns with the owner string `owner`, or no fields."""
    pid = command_pid(owner)
    return {} if pid is None else {"command": _RUN_IF_LEADER, "pid": pid}


def command_text(row: Mapping[str, Any]) -> str:
    """Return a text such as "coord lock run, PID 12" for a row with `CommandFields`, and "" for any other row."""
    return f"{row['command']}, PID {row['pid']}" if row.get("pid") else str(row.get("command", ""))


def owner_text(row: Mapping[str, Any]) -> str:
    """Return the owner of a holder's or a waiter's row, followed by its command if it has one."""
    return f"{row['owner']} ({command})" if (command := command_text(row)) else str(row["owner"])
