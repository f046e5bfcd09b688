"""Connects `coord once run` to its group. If the group's only member is stopped, the command runs that member."""

import argparse
import os
import time
from collections.abc import Callable
from contextlib import ExitStack

from coord._backends.control.client import ControlClient, Unreachable
from coord._backends.control.errors import FAILED, USAGE, CommandError
from coord._backends.member_config import ALONE
from coord._backends.second_group import refuse_replaced, refuse_shell_syntax
from coord._consensus.names import job_lock
from coord._consensus.storage import liveness
from coord._consensus.storage.directory import is_locked
from coord._coordinator.coordinator import Coordinator
from coord._extensions.jobs.admission import waits_after_restart
from coord._extensions.jobs.rules import Period
from coord._features.calls.caller import caller_of
from coord._platform.clock import clock
from coord.cli.connection.in_process import InProcessConnection
from coord.cli.connection.selection import Selection, selected
from coord.cli.connection.standby import (
    START_SECONDS,
    check_alone,
    is_recovering,
    require_single,
    stand_in,
    standby_worker,
)
from coord.cli.connection.stopped import read_directory
from coord.cli.connection.takeover import expects_member, is_standby
from coord.errors import Unavailable
from coord.options import Options

#: The longest session TTL plus the longest lock-delay.
_EXPIRY_SECONDS = 360.0
_POLL_SECONDS = 0.1

type IsDone = Callable[[ControlClient], bool]


def connect(args: argparse.Namespace, period: Period, is_done: IsDone) -> ControlClient | None:
    """Return the connection through which to run the job.

    Returns None instead of starting a worker if `is_done` is true, as it is for most calls from cron.
    """
    group = selected(args)
    if group.data_dir is None:
        if args.create:
            raise CommandError("--create needs a data directory. Pass --data-dir DIR.", USAGE)
        return group.connect()
    path = os.path.realpath(group.data_dir)
    connection = _connect_local(group, path, args.create, is_done)
    if isinstance(connection, InProcessConnection):
        with ExitStack() as on_error:
            on_error.callback(connection.close)
            _await_dead_holder(connection.node, path, job_lock(period.name))
            _await_restart(connection.node, job_lock(period.name))
            on_error.pop_all()
    return connection


def _connect_local(group: Selection, path: str, create: bool, is_done: IsDone) -> ControlClient | None:
    deadline = clock() + START_SECONDS
    while True:
        try:
            with group.connect_member(awaits_restart=False) as client:
                if group.has_workers() and is_done(client):
                    return None
            return group.connect_for_program()
        except CommandError as error:
            if error.code != FAILED:
                raise
            if not is_locked(path):
                try:
                    return _connect_stopped(path, create, is_done)
                except Unavailable:
                    # Only a worker can run the member of a larger group.
                    if not expects_member(path) or clock() >= deadline:
                        raise
            elif clock() >= deadline:
                raise
        time.sleep(_POLL_SECONDS)


def _connect_stopped(path: str, create: bool, is_done: IsDone) -> ControlClient | None:
    stored = read_directory(path)
    if stored is None:
        if not create:
            raise Unreachable(
                f"No member is reachable in {path!r}, and the directory has no member data that this user can read. "
                "The job was not run. Check the path and start the application, or pass --create to create an "
                "empty single-member group."
            )
        refuse_shell_syntax("coord", path)
        refuse_replaced(path)
        check_alone(ALONE, path)
        return InProcessConnection.owning(standby_worker(path, ALONE, "coord", Options()).start(START_SECONDS))
    require_single(stored)
    with InProcessConnection(stored.coordinator) as client:
        if is_done(client):
            return None
    return stand_in(stored, START_SECONDS)


def _await_dead_holder(worker: Coordinator, path: str, lock: str) -> None:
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


def _await_restart(worker: Coordinator, lock: str) -> None:
    """Wait while a reboot delays all grants, even if the application's workers are running the member."""
    caller = caller_of(worker)
    deadline = clock() + _EXPIRY_SECONDS
    while not caller.view.lock(lock).ready and waits_after_restart(caller) and clock() < deadline:
        time.sleep(_POLL_SECONDS)


def _is_dead(path: str, owner: str) -> bool:
    """Return whether `owner` is a client whose process has exited.

    A standby member serves only clients that hold a liveness lock, so a client without that lock is dead.
    """
    _, is_client, instance = owner.rpartition("~")
    return bool(is_client) and not liveness.is_held(path, instance)
