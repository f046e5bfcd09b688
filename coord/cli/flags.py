"""The flags that several commands share. `coord.cli.connection.selection` interprets those that select the group."""

import argparse

lazy from coord._text.time_text import parse_duration

#: The settings needed to reach a remote group, in addition to its addresses.
REMOTE = {
    "group": ("NAME", "the group name; default: coord"),
    "key": ("FILE", "this client's secret key file, if the group uses keys; default: the key in COORD_SECRET"),
    "allowed": ("FILE", "file that lists the trusted public keys"),
}
_ENDPOINTS = "member addresses as tcp://HOST:PORT,... or dns+tcp://HOST:PORT, or a postgresql:// or etcd:// URL"


def add_node_arguments(parser: argparse.ArgumentParser, *, several: bool = False) -> None:
    """Add the flags that select the node and the output format."""
    action = "append" if several else "store"
    more = "; may be repeated" if several else ""
    parser.add_argument(
        "-d", "--data-dir", metavar="DIR", action=action, help=f"the member's data directory (COORD_DATA_DIR){more}"
    )
    parser.add_argument(
        "--control",
        metavar="ADDRESS",
        action=action,
        help=f"the member's control socket, ipc:// or loopback tcp:// (COORD_CONTROL){more}",
    )
    add_output(parser)
    if not several:
        add_endpoints(parser, *REMOTE)
        parser.set_defaults(any_member=True)  # the command is about the group, and not about this machine's member


def add_endpoints(parser: argparse.ArgumentParser, *settings: str, accepted: str = _ENDPOINTS) -> None:
    """Add --endpoints, and the flags for `settings`, which are keys of REMOTE."""
    remote = parser.add_argument_group("connecting from a machine without a member")
    remote.add_argument("--endpoints", metavar="LIST", help=f"{accepted} (COORD_ENDPOINTS)")
    for name in settings:
        metavar, text = REMOTE[name]
        # Use a prefixed `dest`, because some commands have arguments with the same names.
        remote.add_argument(f"--{name}", dest=f"remote_{name}", metavar=metavar, help=f"{text} (COORD_{name.upper()})")


def add_output(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-o", "--output", choices=("table", "json"), default="table", help="default: table")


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
