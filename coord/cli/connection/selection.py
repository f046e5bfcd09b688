"""Selects a command's group from its flags and the variables of `from_env`, and connects to that group.

Most of the library is imported only when needed, so that a command for a running member starts quickly.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from coord._backends.control.client import ControlClient, Unreachable, control_address
from coord._backends.control.errors import FAILED, USAGE, CommandError
from coord._backends.stores import Store, store_of
from coord._client.moved import closed_warning
from coord._settings import variables
from coord._settings.paths import expand_path
from coord.cli.connection.takeover import MemberConnection, connect_to_application, has_live_worker, is_shared
from coord.cli.flags import REMOTE
from coord.cli.output import complain
from coord.errors import CoordError
from coord.transports.address import Address, parse_peer
from coord.transports.ipc import is_listening
from coord.transports.socket_paths import ATTACH, find_socket

if TYPE_CHECKING:
    from coord._backends.settings import Settings
    from coord.cli.connection.stopped import StoppedMember

OUTDATED = "This data may be outdated, because the member has lost its Raft leader or is behind it. Run `coord status`."

#: The commands that cannot work on etcd or PostgreSQL, with the reason and the alternative.
_NEED_MEMBERS = {
    **dict.fromkeys(
        ("members", "leader", "history", "transfer", "member", "hash"),
        "the group has no members and no Raft leader. `coord session ls` lists its processes",
    ),
    "txn": "the group has no two-phase commits",
    "register": "the group has no registers. Use `coord put --if-revision`",
    "move": "the group cannot be closed. To move an embedded group here, select it with --data-dir DIR",
}


class Selection:
    """The group of one command: a member on this machine, or endpoints."""

    def __init__(self, args: argparse.Namespace) -> None:
        self._flags = vars(args)
        self._data_dirs = _as_list(args.data_dir)
        self._controls = _as_list(self._flags.get("control"))
        #: Seconds from `--timeout`, or None.
        self.timeout: float | None = self._flags.get("timeout")
        #: The addresses of members or the URL of a store. None selects a member on this machine.
        self.endpoints: str | None = self._flags.get("endpoints") or None
        has_local_flags = bool(self._data_dirs or self._controls)
        if self.endpoints and has_local_flags:
            raise CommandError("--endpoints cannot be combined with --data-dir or --control.", USAGE)
        if not (self.endpoints or has_local_flags):
            self.endpoints = self._endpoints_variable() or self._seeds_of_spare()
        if self._flags.get("remote_group") is not None and not (self.endpoints or "any_member" in self._flags):
            raise CommandError("--group selects a group at --endpoints. Pass --endpoints, or remove --group.", USAGE)

    def _endpoints_variable(self) -> str | None:
        endpoints = None if variables.text("control") else variables.text("endpoints")
        if not endpoints or not (path := variables.text("data_dir")):
            return endpoints
        from coord._consensus.storage.directory import IDENTITY, is_locked

        # An image may set COORD_DATA_DIR for every deployment, and `from_env` then prefers the endpoints. So does the
        # command, unless a member is running in that directory, or the command must report that it has stopped.
        path = expand_path(path)
        reports_member = "any_member" not in self._flags and not store_of(endpoints)
        return None if is_locked(path) or (reports_member and os.path.exists(f"{path}/{IDENTITY}")) else endpoints

    def _seeds_of_spare(self) -> str | None:
        """Return COORD_SEEDS if this host is a spare, which has no data."""
        if "any_member" in self._flags and (seeds := variables.text("seeds")):
            # The command itself reports an unreachable member, or reads its data directory.
            with suppress(CommandError), self.connect_member(awaits_restart=False) as client:
                if client.call("status").get("spare"):
                    self._flags["endpoints"] = seeds
                    return seeds
        return None

    @property
    def store(self) -> Store | None:
        """The kind of external store, or None if the group has members."""
        found = store_of(self.endpoints)
        return None if found is None else found[0]

    @property
    def data_dir(self) -> str | None:
        """The data directory of the selected member, or None if the group was selected by address."""
        if self.endpoints or self._controls:
            return None
        return next(iter(self.local_directories()), None)

    @property
    def try_seconds(self) -> float:
        """The timeout of a non-blocking lock request. On PostgreSQL, it may have to time a dead holder's lease."""
        return 30.0 if self.store == "PostgreSQL" else 10.0

    def addresses(self) -> list[Address]:
        """Return the control addresses of the selected members on this machine."""
        if self._data_dirs or self._controls:
            in_directories = [control_address(None, path) for path in self._data_dirs]
            return in_directories + [control_address(text, None) for text in self._controls]
        control, path = local_defaults()
        if self.endpoints and not (control or path):
            raise CommandError(
                "This command cannot use COORD_ENDPOINTS, because it needs a member on this machine. Run it on a "
                "member's machine, with --data-dir DIR or COORD_DATA_DIR.",
                USAGE,
            )
        return [control_address(control, path)]

    def connectors(self) -> list[Callable[[], ControlClient]]:
        """Return a function for each of `addresses` that connects to it, and waits if its member is moving."""
        addresses = self.addresses()
        paths = self.local_directories()
        return [
            *(partial(MemberConnection, path, self.timeout) for path in paths),
            *(partial(ControlClient, address) for address in addresses[len(paths) :]),
        ]

    def local_directories(self) -> list[str]:
        """Return the data directories of the members that were selected by directory. They are first in `addresses`."""
        if self._data_dirs or self._controls:
            return self._data_dirs
        control, path = local_defaults()
        return [path] if path and not control else []

    def settings(self) -> Settings:
        """Return the settings with which the command connects as a client."""
        from coord._backends.settings import merge

        # `doctor` has the flags of a member, under their own names.
        prefix = "remote_" if "remote_group" in self._flags else ""
        given = {name: self._flags.get(prefix + name) for name in REMOTE} | {"endpoints": self._flags["endpoints"]}
        flags = {name: value for name, value in given.items() if value}
        # With --endpoints, the name and the file may belong to a member of another group.
        more = () if "endpoints" in flags else ("name", "config")
        found, sources = _read(*given, "secret", *more, flags=flags)
        return merge({name: found[name] for name in (*given, "secret", "name") if name in found}, sources)

    def connect(self, *, writes: bool = True) -> ControlClient:
        """Connect to the member on this machine, or start a client of the endpoints in this process."""
        if not self.endpoints:
            return self.connect_member()
        from coord._features.calls.caller import caller_of
        from coord._features.config.config_map import ConfigMap
        from coord.cli.connection import store_groups
        from coord.cli.connection.in_process import InProcessConnection, start_client

        settings = self.settings()
        if not self.store:
            return InProcessConnection.owning(start_client(settings, self.timeout))
        connection, is_reported = (store_groups.connect if writes else store_groups.read)(settings, self.timeout)
        # An earlier mistake may have created the default group. `lock run` must stay quiet under cron.
        is_named = self._flags.get("remote_group") or "group" in settings.sources
        if not is_named and not is_reported and (not writes or sys.stderr.isatty()):
            with suppress(CoordError):
                if not len(ConfigMap(caller_of(connection.node))):
                    complain(f"The default group is empty in {self.store}. To use another, pass --group NAME.")
        return connection

    def connect_or_start(self) -> ControlClient:
        """Like `connect`, but run the stopped member of a single-member group. No data directory is created."""
        if (path := self.data_dir) is None:
            return self.connect()
        if (client := connect_to_application(path, self.timeout)) is not None:
            return client
        from coord.cli.connection.standby import START_SECONDS, stand_in
        from coord.cli.connection.stopped import read_directory

        stored = read_directory(os.path.realpath(path))
        if stored is None or not stored.is_only_member:
            return self.connect()  # waits for a restart, or explains why no member is listening
        return stand_in(stored, START_SECONDS if self.timeout is None else self.timeout)

    def connect_existing(self) -> ControlClient:
        """Like `connect`, for a command that cannot succeed in a new group, and so must not create one."""
        if self.store:
            from coord.cli.connection.store_groups import describe_absence

            if absence := describe_absence(self.settings(), self.timeout):
                raise CommandError(absence)
        return self.connect()

    def connect_for_watch(self) -> tuple[ControlClient, bool]:
        """Like `connect`, but wait for a missing group instead of creating it. Also return whether it was missing."""
        if not self.store:
            return self.connect(), False
        from coord.cli.connection import store_groups

        return store_groups.watch(self.settings(), self.timeout)

    def connect_member(self, *, awaits_restart: bool = True) -> ControlClient:
        """Connect to the member on this machine, even if COORD_ENDPOINTS is set. See `MemberConnection`."""
        address, *others = self.addresses()
        if others:
            raise CommandError("Pass either --data-dir or --control, not both.", USAGE)
        if paths := self.local_directories():
            return MemberConnection(paths[0], self.timeout, awaits_restart=awaits_restart)
        return ControlClient(address)

    def has_workers(self) -> bool:
        """Return whether the selected member runs in one of the application's workers, rather than as a `Node`."""
        if self.data_dir is None:
            return False
        if has_live_worker(self.data_dir):
            return True
        return is_listening(parse_peer(f"ipc://{find_socket(os.path.realpath(self.data_dir), ATTACH)}", "data_dir"))

    def connect_for_program(self) -> ControlClient:
        """Like `connect`, for a lock under which a program runs.

        A lock that a member holds for a command ends with the member's process, and workers are recycled at any time.
        So the command uses its own session there, if it can.
        """
        if self.data_dir is not None and is_shared(self.data_dir) and not self.has_workers():
            self.connect().close()  # waits for the first new worker of a reload
        if self.has_workers():
            from coord.cli.connection.standby import join_workers

            with self.connect() as member:
                if (connection := join_workers(str(self.data_dir), member, self.settings, self.timeout)) is not None:
                    return connection
        return self.connect()

    def connect_or_load(self) -> ControlClient | StoppedMember:
        """Like `connect` for a command that only reads, but fall back to the files of a stopped member."""
        try:
            return self.connect(writes=False) if self.endpoints else self.connect_member(awaits_restart=False)
        except Unreachable:
            from coord.cli.connection.stopped import read_directory

            if self.data_dir is None or (stored := read_directory(self.data_dir)) is None:
                raise
            return stored

    def read(self) -> ControlClient:
        """Like `connect_or_load`, for reads that need no quorum. Warn if the data may be outdated."""
        client = self.connect_or_load()
        if not isinstance(client, ControlClient):
            from coord.cli.connection.in_process import InProcessConnection

            to = client.coordinator.machine.move.destination
            complain(closed_warning(to) if to else client.warning())
            return InProcessConnection(client.coordinator)
        if self.store:
            return client
        with ExitStack() as on_error:
            on_error.callback(client.close)
            timeout = 10.0 if self.timeout is None else self.timeout
            reported = client.call("settings", timeout)
            if to := reported.get("moved_to"):
                complain(closed_warning(to))
            elif self._is_outdated(client, reported, timeout):
                complain(OUTDATED)
            on_error.pop_all()
        return client

    def _is_outdated(self, client: ControlClient, settings: dict[str, Any], timeout: float) -> bool:
        facts = settings.get("health")
        if self.endpoints:
            with suppress(CommandError, CoordError):  # a missing warning must not fail the read
                facts = client.call("health", min(timeout, 1.0))
        if not facts or not facts["has_joined"] or facts["is_spare"]:
            return False
        # A member that has just restarted does not know the age of its data.
        return bool(facts["is_outdated"] or facts["lacks_majority"])


def selected(args: argparse.Namespace) -> Selection:
    """Return the command's group. The first call selects it, so it cannot change while the command runs."""
    if "selection" not in args:
        args.selection = Selection(args)
    selection: Selection = args.selection
    return selection


def check_applies(command: str, args: argparse.Namespace) -> None:
    """Raise CommandError if `command` needs members, and the selected group has none."""
    if command in _NEED_MEMBERS and (store := selected(args).store):
        code = USAGE if store == "etcd" else FAILED  # as released
        raise CommandError(f"`coord {command}` is not supported on {store}, because {_NEED_MEMBERS[command]}.", code)


def local_defaults() -> tuple[str | None, str | None]:
    """Return the control address and the data directory from the variables, or else from the COORD_CONFIG file."""
    found: dict[str, Any] = {name: variables.text(name) for name in ("control", "data_dir")}
    if not any(found.values()) and variables.text("config"):
        found, _ = _read("config")
    path = found.get("data_dir")
    return found.get("control"), path and expand_path(path)


def _read(*names: str, flags: dict[str, Any] | None = None) -> tuple[dict[str, Any], dict[str, str]]:
    """Read only the given variables, so that an invalid variable that the command does not need cannot fail it."""
    from coord._backends.settings import read

    return read({name: os.environ.get(name, "") for name in map(variables.name_of, names)}, flags)


def _as_list(flag: list[str] | str | None) -> list[str]:
    return [flag] if flag and isinstance(flag, str) else list(flag or ())
