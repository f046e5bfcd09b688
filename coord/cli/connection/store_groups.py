"""Connects a command to a group in PostgreSQL or etcd.

Members reject a wrong group name, but a client of a store creates that group. So a command that only reads must not be
an ordinary client, and any other command reports that it has created a group.
"""

import math
import time
from contextlib import closing, suppress
from typing import cast

from coord._backends.control.client import ControlClient
from coord._backends.control.errors import TIMEOUT, CommandError
from coord._backends.control.stored_state import StoredCoordinator
from coord._backends.settings import Settings
from coord._backends.store_backend import Role, StoreBackend
from coord._backends.stores import listed_groups
from coord._consensus.machine.state_machine import Machine
from coord._consensus.raft.membership import membership_of
from coord._consensus.storage.directory import StoredIdentity
from coord._coordinator.coordinator import backend_of
from coord._features.calls.caller import caller_of
from coord._features.config.config_map import ConfigMap
from coord._platform.clock import clock, timestamp
from coord.cli.connection.database import RESTORE_FIRST, NoSchema, open_database
from coord.cli.connection.in_process import InProcessConnection, start_client, start_seconds
from coord.cli.output import complain
from coord.errors import CoordError, Unavailable

_POLL_SECONDS = 0.5


def connect(settings: Settings, timeout: float | None) -> tuple[InProcessConnection, bool]:
    """Start a client that may write, and also return whether the group was missing."""
    client = start_client(settings, timeout)
    backend = cast(StoreBackend, backend_of(client))
    if backend.has_created_group:
        others = ""
        with suppress(CoordError):  # an etcd user may have access to only one group
            others = listed_groups([name for name in backend.groups() if name != settings.group])
        complain(f"Created the group {settings.group!r} in {settings.store}, because it did not exist. {others}")
    return InProcessConnection.owning(client), backend.has_created_group


def read(settings: Settings, timeout: float | None) -> tuple[InProcessConnection, bool]:
    """Like `connect`, but write nothing. A group that does not exist is read as empty, with a warning."""
    connection, absence = _open(settings, timeout)
    if absence:
        complain(absence)
    return connection, bool(absence)


def watch(settings: Settings, timeout: float | None) -> tuple[ControlClient, bool]:
    """Wait until the group exists, and start a client for a watch. Also return whether it had to wait."""
    deadline = math.inf if timeout is None else clock() + timeout
    has_waited = False
    while True:
        if not (absence := describe_absence(settings, timeout)):
            return InProcessConnection.owning(start_client(settings, timeout, Role.WATCHER)), has_waited
        if not has_waited:
            complain(f"{absence} Waiting until a process creates the group.")
        has_waited = True
        if clock() >= deadline:
            raise CommandError("The group was not created within the timeout.", TIMEOUT)
        time.sleep(_POLL_SECONDS)


def describe_absence(settings: Settings, timeout: float | None) -> str:
    """Return a message if the group does not exist, and otherwise ""."""
    connection, absence = _open(settings, timeout, with_state=False)
    connection.close()
    return absence


def _open(settings: Settings, timeout: float | None, *, with_state: bool = True) -> tuple[InProcessConnection, str]:
    """Return a connection for reads, and a message if the group does not exist."""
    groups = [settings.group]
    if settings.store == "PostgreSQL":
        machine, groups = _load(settings, start_seconds(timeout), with_state)
        identity = StoredIdentity(settings.group, "postgresql", 1, 0)
        stored = StoredCoordinator(identity, membership_of({identity.name: ""}), machine, is_current=True)
        connection = InProcessConnection(stored)
    else:
        client = start_client(settings, timeout, Role.READER)
        connection = InProcessConnection.owning(client)
        with suppress(CoordError):
            groups = groups if len(ConfigMap(caller_of(client))) else cast(StoreBackend, backend_of(client)).groups()
    if settings.group in groups:
        return connection, ""
    advice = f"To use another, pass --group NAME. {listed_groups(groups)}"
    if settings.store == "PostgreSQL" and not groups:
        advice += f" {RESTORE_FIRST}"
    return connection, f"There is no group {settings.group!r} in {settings.store}. {advice}"


def _load(settings: Settings, seconds: float, with_state: bool) -> tuple[Machine, list[str]]:
    """Return the group's state, and the names of all groups. Retries for `seconds`, as a client would."""
    deadline = clock() + seconds
    while True:
        try:
            with closing(open_database(settings, timeout=deadline - clock())) as database:
                groups = database.groups()
                return database.preview(timestamp()) if with_state else Machine(), groups
        except NoSchema:
            return Machine(), []
        except Unavailable:
            if clock() + 2 * _POLL_SECONDS >= deadline:
                raise
        time.sleep(_POLL_SECONDS)
