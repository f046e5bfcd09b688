"""Determines which member a command connects to, based on its flags and environment variables."""

from __future__ import annotations

import argparse

from coord._backends.control.client import ControlClient, control_address
from coord._backends.control.errors import USAGE, CommandError
from coord._platform.paths import expand_path
from coord._platform.strings import variable
from coord.transports.address import Address

#: The settings needed to reach a remote group, in addition to its addresses.
REMOTE = {
    "group": ("NAME", "the group name; default: coord"),
    "key": ("FILE", "this client's secret key file, if the group uses keys"),
    "allowed": ("FILE", "file that lists the trusted public keys"),
}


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
            help="member addresses: tcp://HOST:PORT,... or dns+tcp://HOST:PORT (COORD_ENDPOINTS)",
        )
        for name, (metavar, text) in REMOTE.items():
            # Use a prefixed `dest`, because some commands have arguments with the same names.
            remote.add_argument(
                f"--{name}", dest=f"remote_{name}", metavar=metavar, help=f"{text} (COORD_{name.upper()})"
            )


def add_timeout(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--timeout", type=seconds, default=10.0, metavar="SECONDS", help="how long to wait for the group; default: 10"
    )


def seconds(text: str) -> float:
    """Parse a duration in seconds. Intended for the `type` parameter of `add_argument`."""
    value = float(text)
    if not 0 <= value < 1e9:
        raise ValueError(text)
    return value


def data_dir_variable() -> str | None:
    """Return the path in COORD_DATA_DIR, or None if it is not set."""
    path = variable("COORD_DATA_DIR")
    return path and expand_path(path)


def data_dir_of(args: argparse.Namespace) -> str | None:
    """Return the data directory of the selected member, or None if the member was selected by address."""
    if args.control or getattr(args, "endpoints", None):
        return None
    path: str | None = args.data_dir or (None if variable("COORD_CONTROL") else data_dir_variable())
    return path


def addresses_of(data_dirs: list[str], controls: list[str]) -> list[Address]:
    """Return the control addresses from the flags, or from the environment if no flag was passed."""
    if not data_dirs and not controls:
        return [control_address(variable("COORD_CONTROL"), data_dir_variable())]
    return [control_address(None, data_dir) for data_dir in data_dirs] + [control_address(c, None) for c in controls]


def endpoints_of(args: argparse.Namespace) -> str | None:
    """Return the addresses of the selected remote group, or None if a local member is selected."""
    endpoints: str | None = args.endpoints
    member = args.data_dir or args.control
    if endpoints and member:
        raise CommandError("--endpoints cannot be combined with --data-dir or --control.", USAGE)
    if not (endpoints or member or variable("COORD_CONTROL") or variable("COORD_DATA_DIR")):
        return variable("COORD_ENDPOINTS")
    return endpoints


def remote_settings(args: argparse.Namespace) -> dict[str, str | None]:
    return {name: getattr(args, f"remote_{name}") or variable(f"COORD_{name.upper()}") for name in REMOTE}


def client_of(args: argparse.Namespace) -> ControlClient:
    """Connect to the selected node. For a remote group, start a client in this process and connect to that client."""
    if endpoints := endpoints_of(args):
        from coord.cli.remote import attach  # loads most of the library

        return attach(endpoints, getattr(args, "timeout", None), **remote_settings(args))
    addresses = addresses_of([args.data_dir] if args.data_dir else [], [args.control] if args.control else [])
    if len(addresses) > 1:
        raise CommandError("Pass either --data-dir or --control, not both.", USAGE)
    return ControlClient(addresses[0])
