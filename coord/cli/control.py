"""Determines which member a command connects to, based on its flags and environment variables."""

from __future__ import annotations

import argparse
import os
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from coord._backends.control.client import ControlClient, control_address
from coord._backends.control.errors import USAGE, CommandError
from coord._backends.stores import is_postgres_url
from coord._platform import variables
from coord._platform.paths import expand_path
from coord._platform.time_text import parse_duration
from coord.errors import Unsupported
from coord.transports.address import Address

if TYPE_CHECKING:
    from coord._backends.settings import Settings

#: The settings needed to reach a remote group, in addition to its addresses.
REMOTE = {
    "group": ("NAME", "the group name; default: coord"),
    "key": ("FILE", "this client's secret key file, if the group uses keys; default: the key in COORD_SECRET"),
    "allowed": ("FILE", "file that lists the trusted public keys"),
}
#: The commands that cannot work on a group in PostgreSQL, with the reason and the alternative.
_NOT_ON_POSTGRES = {
    **dict.fromkeys(
        ("members", "leader", "history", "transfer", "member", "hash"),
        "the group has no members and no Raft leader. `coord status` lists its processes",
    ),
    "txn": "the group has no two-phase commits",
    "register": "the group has no registers. Use `coord put --if-revision`",
    "move": "the group cannot be closed. `coord snapshot save` exports its state. To move an embedded group here, "
    "select it with --data-dir DIR",
}
#: Seconds to wait for the answer to a non-blocking lock request. On PostgreSQL, the command itself may have to time a
#: dead holder's lease first.
_TRY_SECONDS, _TRY_SECONDS_POSTGRES = 10.0, 30.0


def add_node_arguments(parser: argparse.ArgumentParser, *, several: bool = False) -> None:
    """Add the flags that select the node and the output format."""
    action = "append" if several else "store"
    more = "; may be repeated" if several else ""
    parser.add_argument(
        "-d", "--data-dir", metavar="DIR", action=action, help=f"the node's data directory (COORD_DATA_DIR){more}"
    )
    parser.add_argument(
        "--control",
        metavar="ADDRESS",
        action=action,
        help=f"the node's control socket, ipc:// or loopback tcp:// (COORD_CONTROL){more}",
    )
    parser.add_argument("-o", "--output", choices=("table", "json"), default="table", help="default: table")
    if not several:
        remote = parser.add_argument_group("connecting from a machine without a member")
        remote.add_argument(
            "--endpoints",
            metavar="LIST",
            help="member addresses as tcp://HOST:PORT,... or dns+tcp://HOST:PORT, or a postgresql:// URL "
            "(COORD_ENDPOINTS)",
        )
        for name, (metavar, text) in REMOTE.items():
            # Use a prefixed `dest`, because some commands have arguments with the same names.
            remote.add_argument(
                f"--{name}", dest=f"remote_{name}", metavar=metavar, help=f"{text} (COORD_{name.upper()})"
            )


def add_timeout(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--timeout", type=seconds, default=10.0, metavar="DURATION", help="how long to wait for the group; default: 10"
    )


def seconds(text: str) -> float:
    """Return the seconds in a duration. Intended for the `type` parameter of `add_argument`."""
    try:
        value = parse_duration(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if not 0 <= value < 1e9:
        raise argparse.ArgumentTypeError(f"{text!r} is out of range. Use 0 to 31 years, such as 90, 5m or 2d")
    return value


def _local_defaults() -> tuple[str | None, str | None]:
    """Return the control address and the data directory from the variables, or else from the COORD_CONFIG file."""
    control, path = variables.text("control"), variables.text("data_dir")
    if not (control or path) and variables.text("config"):
        found, _ = _read("config")
        control, path = found.get("control"), found.get("data_dir")
    return control, path and expand_path(path)


def _read(*names: str, flags: dict[str, Any] | None = None) -> tuple[dict[str, Any], dict[str, str]]:
    """Read only the given variables, so that an invalid variable that the command does not need cannot fail it."""
    from coord._backends.settings import read  # most commands need neither keys nor member lists

    return read({name: os.environ.get(name, "") for name in map(variables.name_of, names)}, flags)


def data_dir_variable() -> str | None:
    """Return the data directory that the environment selects, or None."""
    return _local_defaults()[1]


def data_dir_of(args: argparse.Namespace) -> str | None:
    """Return the data directory of the selected member, or None if the member was selected by address."""
    if args.control or (hasattr(args, "endpoints") and endpoints_of(args)):
        return None
    if args.data_dir:
        return str(args.data_dir)
    control, path = _local_defaults()
    return None if control else path


def addresses_of(data_dirs: list[str], controls: list[str]) -> list[Address]:
    """Return the control addresses from the flags, or from the environment if no flag was passed."""
    if not data_dirs and not controls:
        control, path = _local_defaults()
        if not (control or path) and variables.text("endpoints"):
            raise CommandError(
                "This command cannot use COORD_ENDPOINTS, because it needs a member on this machine. Run it on a "
                "member's machine, with --data-dir DIR or COORD_DATA_DIR.",
                USAGE,
            )
        return [control_address(control, path)]
    return [control_address(None, data_dir) for data_dir in data_dirs] + [control_address(c, None) for c in controls]


def endpoints_of(args: argparse.Namespace) -> str | None:
    """Return the addresses of the selected remote group, or None if a local member is selected."""
    endpoints: str | None = args.endpoints
    member = args.data_dir or args.control
    if endpoints and member:
        raise CommandError("--endpoints cannot be combined with --data-dir or --control.", USAGE)
    if endpoints or member or variables.text("control"):
        return endpoints
    # An image may set COORD_DATA_DIR for every deployment, and `from_env` then prefers the endpoints. So does the
    # command, unless a member is running in that directory.
    if (endpoints := variables.text("endpoints")) and (path := variables.text("data_dir")):
        from coord._consensus.storage.directory import is_locked

        return None if is_locked(expand_path(path)) else endpoints
    return endpoints


def uses_postgres(args: argparse.Namespace) -> bool:
    """Return whether a command with the flags of `add_node_arguments` has selected a group in PostgreSQL."""
    return is_postgres_url(endpoints_of(argparse.Namespace(**{"endpoints": None, **vars(args)})))


def refuse_on_postgres(command: str, args: argparse.Namespace) -> None:
    """Raise Unsupported if `command` needs a feature that the selected group lacks. Does not connect."""
    if command in _NOT_ON_POSTGRES and uses_postgres(args):
        raise Unsupported(f"`coord {command}` is not supported on PostgreSQL, because {_NOT_ON_POSTGRES[command]}.")


def try_seconds(args: argparse.Namespace) -> float:
    """Return the timeout of a non-blocking lock request."""
    return _TRY_SECONDS_POSTGRES if uses_postgres(args) else _TRY_SECONDS


def select_seeds_on_spare(args: argparse.Namespace) -> None:
    """Make a command without flags connect to COORD_SEEDS if this host is a spare, which has no data."""
    seeds = variables.text("seeds")
    if not seeds or not hasattr(args, "endpoints") or args.data_dir or args.control or endpoints_of(args):
        return
    # The command itself reports an unreachable member, or reads its data directory.
    with suppress(CommandError), client_of(args) as client:
        if client.call("status").get("spare"):
            args.endpoints = seeds


def client_settings(args: argparse.Namespace) -> Settings:
    """Return the settings with which this command connects to the group as a client."""
    from coord._backends.settings import merge

    given = {name: getattr(args, f"remote_{name}") for name in REMOTE} | {"endpoints": args.endpoints}
    flags = {name: value for name, value in given.items() if value}
    # With --endpoints, the name and the file may belong to a member of another group.
    more = () if args.endpoints else ("name", "config")
    found, sources = _read(*REMOTE, "endpoints", "secret", *more, flags=flags)
    return merge({name: found[name] for name in (*REMOTE, "endpoints", "secret", "name") if name in found}, sources)


def client_of(args: argparse.Namespace) -> ControlClient:
    """Connect to the selected node. For a remote group, start a client in this process and connect to that client."""
    if endpoints_of(args):
        from coord.cli.remote import attach  # loads most of the library

        return attach(client_settings(args), getattr(args, "timeout", None))
    addresses = addresses_of([args.data_dir] if args.data_dir else [], [args.control] if args.control else [])
    if len(addresses) > 1:
        raise CommandError("Pass either --data-dir or --control, not both.", USAGE)
    return ControlClient(addresses[0])
