"""Makes the reads of `coord get`, `ls`, `export` and `watch` current.

A connection's reads are monotonic. After one linearizable read, all its listings therefore include every write that
finished before the command started.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from coord._backends.control.errors import NO_QUORUM, TIMEOUT, CommandError
from coord.cli.output import complain
lazy from coord._backends.control.client import ControlClient
lazy from coord._client.moved import closed_warning
lazy from coord._consensus.machine.commands import HANDED_OVER
lazy from coord.cli.connection.selection import selected
lazy from coord.cli.connection.takeover import MemberConnection

if TYPE_CHECKING:
    from coord.cli.connection.stopped import StoppedMember

LOCAL_HELP = "read the member's own copy, which needs no quorum but may be outdated"
_USE_LOCAL = "To read this member's copy, which may be outdated, pass --local."


@contextmanager
def reading(args: argparse.Namespace, prefix: str, *, needs_running: bool = False) -> Iterator[ControlClient]:
    """Yield a connection whose plain reads under `prefix` are current, unless the command has --local.

    needs_running: fail instead of reading the files of a stopped member.
    """
    group = selected(args)
    if args.local or group.store:  # a store has no copies, so its reads are always current
        with group.read() as client:
            if not group.store and not client.call("status")["applied_index"]:
                confirm(args, client, prefix, args.timeout, "This member has never had the group's data.")
            yield client
        return
    source = group.connect() if needs_running else group.connect_or_load()
    if not isinstance(source, ControlClient):
        with _open_stopped(source) as client:
            yield client
        return
    with source:
        catch_up = partial(confirm, args, source, prefix, args.timeout, _USE_LOCAL)
        catch_up()
        if isinstance(source, MemberConnection):
            source.after_takeover = catch_up
        yield source


def confirm(args: argparse.Namespace, client: ControlClient, prefix: str, timeout: float, remedy: str) -> None:
    """Wait until the member has every finished write. Raises CommandError without a quorum, or after a move."""
    try:
        # A client with restricted permissions may be unable to read any key outside the prefix.
        client.call("get", timeout, key=prefix or "coord", linearizable=True)
    except CommandError as error:
        if error.code not in (NO_QUORUM, TIMEOUT):
            raise
        raise CommandError(f"{str(error).rstrip('.')}. {remedy}", error.code, error.kind) from error
    if to := client.call("settings", timeout).get("moved_to"):
        complain(closed_warning(to))  # until the handover, the closed group's data is current


def _open_stopped(stored: StoppedMember) -> ControlClient:
    from coord.cli.connection.in_process import InProcessConnection

    move = stored.coordinator.machine.move
    if move.stage == HANDED_OVER:
        raise _moved(move.to)
    if not stored.is_only_member:
        raise CommandError(
            f"Cannot read the current data, because member {stored.coordinator.name!r} is not running and its group "
            f"has other members. Start the member, or pass --endpoints. {_USE_LOCAL}",
            NO_QUORUM,
        )
    complain(closed_warning(move.to) if move.destination else stored.warning(is_current=True))
    return InProcessConnection(stored.coordinator)


def _moved(to: str) -> CommandError:
    return CommandError(
        f"The group has moved to {to}. Use that address, with its credentials, for example in COORD_ENDPOINTS. "
        "To read the old data, run `coord get`, `ls` or `export` with --local."
    )
