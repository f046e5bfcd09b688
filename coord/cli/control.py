"""Finds the member that a command asks, by the command line and the environment."""

from __future__ import annotations

import argparse

from coord.cli.remote import attach
from coord.control.client import ControlClient, control_address
from coord.control.errors import USAGE, CommandError
from coord.system.paths import expand_path
from coord.system.texts import variable
from coord.transports.address import Address

#: What has to be known of a group on other hosts, besides its addresses.
REMOTE = {
    "group": ("NAME", "its name, if that is not coord"),
    "key": ("FILE", "this client's key, if it uses keys"),
    "allowed": ("FILE", "the keys that are believed"),
}


def add_node_arguments(parser: argparse.ArgumentParser, *, several: bool = False) -> None:
    """Add the flags that say which node to ask, and how to print its answer."""
    action = "append" if several else "store"
    more = "; may be repeated" if several else ""
    parser.add_argument(
        "-d", "--data-dir", metavar="DIR", action=action, help=f"the node's data directory (COORD_DATA_DIR){more}"
    )
    parser.add_argument(
        "--control",
        metavar="ADDRESS",
        action=action,
        help=f"where the node takes commands, ipc:// or loopback tcp:// (COORD_CONTROL){more}",
    )
    parser.add_argument("-o", "--output", choices=("table", "json"), default="table", help="default: table")
    if not several:
        remote = parser.add_argument_group("to ask a group from a host that has no member")
        remote.add_argument(
            "--endpoints",
            metavar="LIST",
            help="its members: tcp://HOST:PORT,... or dns+tcp://HOST:PORT (COORD_ENDPOINTS)",
        )
        for name, (metavar, text) in REMOTE.items():
            # Commands have arguments of these names, too.
            remote.add_argument(
                f"--{name}", dest=f"remote_{name}", metavar=metavar, help=f"{text} (COORD_{name.upper()})"
            )


def add_timeout(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--timeout", type=seconds, default=10.0, metavar="SECONDS", help="how long to wait for the group; default: 10"
    )


def seconds(text: str) -> float:
    """Parse a duration, as the `type` of an argument."""
    value = float(text)
    if not 0 <= value < 1e9:
        raise ValueError(text)
    return value


def data_dir_variable() -> str | None:
    """Return the path in COORD_DATA_DIR, or None if it is not set."""
    path = variable("COORD_DATA_DIR")
    return path and expand_path(path)


def data_dir_of(args: argparse.Namespace) -> str | None:
    """Return the data directory that names the member, or None if an address names it."""
    if args.control or getattr(args, "endpoints", None):
        return None
    path: str | None = args.data_dir or (None if variable("COORD_CONTROL") else data_dir_variable())
    return path


def addresses_of(data_dirs: list[str], controls: list[str]) -> list[Address]:
    """The nodes named by flags, or else the one named by the environment."""
    if not data_dirs and not controls:
        return [control_address(variable("COORD_CONTROL"), data_dir_variable())]
    return [control_address(None, data_dir) for data_dir in data_dirs] + [control_address(c, None) for c in controls]


def client_of(args: argparse.Namespace) -> ControlClient:
    """A connection to the one node named, or to one that this process makes for a group on other hosts."""
    endpoints, member = args.endpoints, args.data_dir or args.control
    if endpoints and member:
        raise CommandError("give --endpoints, or --data-dir or --control, not both", USAGE)
    if not (endpoints or member or variable("COORD_CONTROL") or variable("COORD_DATA_DIR")):
        endpoints = variable("COORD_ENDPOINTS")
    if endpoints:
        given = {name: getattr(args, f"remote_{name}") or variable(f"COORD_{name.upper()}") for name in REMOTE}
        return attach(endpoints, **given)
    addresses = addresses_of([args.data_dir] if args.data_dir else [], [args.control] if args.control else [])
    if len(addresses) > 1:
        raise CommandError("give --data-dir or --control, not both", USAGE)
    return ControlClient(addresses[0])
