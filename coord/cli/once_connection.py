"""Connects `coord once run` to its group. If the group's only member is stopped, the command runs that member itself.

A lock that a member holds on behalf of a command is lost when the member's process exits. With `coord.open` on a single
machine, that process can be any worker or another cron job. In that case, the command uses its own session instead.
"""

from __future__ import annotations

import argparse
import os
import time
from collections.abc import Callable
from functools import partial

from coord._backends.control.client import ControlClient, Unreachable
from coord._backends.control.errors import FAILED, USAGE, CommandError
from coord._backends.host import ATTACH
from coord._backends.member_config import ALONE
from coord._consensus.storage import liveness
from coord._consensus.storage.directory import IDENTITY, is_locked
from coord._features.calls.caller import caller_of
from coord._features.jobs.records import LOCK
from coord._features.jobs.rules import Period
from coord._platform.clock import clock
from coord._platform.users import other_owner
from coord.cli.in_process import InProcessConnection, start_within_limit
from coord.cli.selection import selected
from coord.cli.standby import is_recovering, is_standby, require_single, standby_worker
from coord.cli.stopped import read_directory
from coord.client import Client
from coord.transports.address import parse_peer
from coord.transports.ipc import is_listening
from coord.transports.socket_paths import find_socket, socket_path

#: Seconds to wait for a member that is starting or stopping.
_START_SECONDS = 30.0
#: The longest session TTL plus the longest lock-delay.
_EXPIRY_SECONDS = 360.0
_POLL_SECONDS = 0.1

IsDone = Callable[[ControlClient], bool]


def connect(args: argparse.Namespace, period: Period, is_done: IsDone) -> ControlClient | None:
    """Return the connection through which to run the job.

    Returns None instead of starting a worker if `is_done` is true, as it is for most calls from cron.
    """
    path = selected(args).data_dir
    if path is None:
        if args.create:
            raise CommandError("--create needs a data directory. Pass --data-dir DIR.", USAGE)
        return selected(args).connect()
    path = os.path.realpath(path)
    deadline = clock() + _START_SECONDS
    while True:
        try:
            with selected(args).connect() as client:
                status = client.call("status")
                name, group = status["name"], status["group"]
                if [member["name"] for member in status["members"]] != [name] or not _has_workers(path):
                    return selected(args).connect()
                if is_done(client):
                    return None
            break
        except CommandError as error:
            if error.code != FAILED:
                raise
            if not is_locked(path):
                return _connect_stopped(path, args.create, period, is_done)
            if clock() >= deadline:
                raise
        time.sleep(_POLL_SECONDS)
    return _start_worker(path, name, group, period)


def _has_workers(path: str) -> bool:
    """Return whether the running member was started by `coord.open` rather than as a `Node`."""
    return is_listening(parse_peer(f"ipc://{find_socket(path, ATTACH)}", "data_dir"))


def _connect_stopped(path: str, create: bool, period: Period, is_done: IsDone) -> ControlClient | None:
    stored = read_directory(path)
    if stored is None:
        if not create:
            raise Unreachable(
                f"No member is reachable in {path!r}, and the directory has no member data that this user can read. "
                "The job was not run. Check the path and start the application, or pass --create to create a "
                "single-member group."
            )
        return _start_worker(path, ALONE, "coord", period)
    require_single(stored)
    with InProcessConnection(stored.coordinator) as client:
        if is_done(client):
            return None
    _require_shared_socket(path)
    member = stored.coordinator
    return _start_worker(path, member.name, member.group, period, member.machine.locks.gate.ttl_max)


def _require_shared_socket(path: str) -> None:
    """Refuse to run another user's member if that user's workers could not attach to it."""
    owner = other_owner(os.path.join(path, IDENTITY))
    if owner is not None and os.path.dirname(socket_path(path, ATTACH)) != path:
        raise CommandError(
            f"Cannot run the member in {path!r} for user {owner}. The directory cannot hold a socket, so that user's "
            "workers would be unable to start while the job is running. Run this command as that user."
        )


def _start_worker(path: str, name: str, group: str, period: Period, ttl_max: int = 0) -> ControlClient:
    worker = start_within_limit(partial(standby_worker, path, name, group), _START_SECONDS, ttl_max)
    connection = InProcessConnection.owning(worker)
    try:
        if is_standby(path):
            _await_dead_holder(worker, path, LOCK + period.name)
    except BaseException:
        connection.close()
        raise
    return connection


def _await_dead_holder(worker: Client, path: str, lock: str) -> None:
    """Wait while `lock` is held by a dead process or is in its lock-delay, or a restore delays all grants.

    All expire in cluster time, which advances only while a member runs. Under cron, that is normally a fraction of a
    second per call.
    """
    deadline = clock() + _EXPIRY_SECONDS
    while is_standby(path) and clock() < deadline:
        facts = caller_of(worker).view.lock(lock)
        blocked = facts.delays_left(shared=False) or any(_is_dead(path, hold.owner) for hold in facts.holders)
        if not blocked and not is_recovering(worker):
            return
        time.sleep(_POLL_SECONDS)


def _is_dead(path: str, owner: str) -> bool:
    """Return whether `owner` is a client whose process has exited.

    A standby member serves only clients that hold a liveness lock, so a client without that lock is dead.
    """
    _, is_client, instance = owner.rpartition("~")
    return bool(is_client) and not liveness.is_held(path, instance)
