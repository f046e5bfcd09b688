"""The flags of `coord node` and `coord doctor`. `coord._backends.settings` reads the variables and the TOML file."""

import argparse
from collections.abc import Mapping
from typing import Any
lazy from dataclasses import replace

from coord.errors import ConfigurationError
lazy import coord.peer_list as peer_list
lazy from coord._backends.settings import Settings, merge, parse_options, read
lazy from coord._settings.paths import expand_path

#: String settings and their help texts. The environment variables are COORD_NAME and so on.
TEXTS = {
    "name": "this member's name; optional for a single-member group, and derived from the host name if omitted with "
    "DNS seeds",
    "bind": "address to listen on, tcp://ADDRESS:PORT or ipc://PATH",
    "advertise": "address that other members connect to, if it differs from --bind",
    "seeds": "addresses used to join or bootstrap a group, as an alternative to --peers; either a comma-separated list "
    "of member addresses, or dns+tcp://HOST:PORT, which requires --voters",
    "on_majority_lost": "what to do if the majority is lost: 'wait' (the default) or 'recover'. Recovery requires DNS "
    "seeds, continues with the surviving members, and may lose acknowledged writes",
    "data_dir": "directory for this member's log and snapshots; it must not be shared",
    "group": "name of the group; default: coord",
    "key": "this process's secret key file, from coord keygen; default: the key in COORD_SECRET, or no encryption",
    "allowed": "file that lists the trusted public keys; default: trust only the key from --key",
    "metrics": "port or ADDRESS:PORT for serving metrics, probes and the status page; default: disabled",
    "control": "control socket address, ipc://PATH or loopback tcp://; default: control.sock in the data directory",
}
#: Boolean settings and their help texts. The environment variables are COORD_JOIN=1 and so on.
SWITCHES = {
    "insecure": "allow connections from other machines without encryption or authentication",
    "join": "never bootstrap a group; wait to be added with coord member add",
    "leave_on_stop": "on a clean shutdown, become a learner until the next start if at least three voters remain",
}
#: Integer settings and their help texts. The environment variables are COORD_EXPECT and so on.
COUNTS = {
    "expect": "how many of the peers or seeds must be up to bootstrap a group; default: all",
    "voters": "number of voters to maintain (3, 5 or 7) by adding and removing members automatically; requires --seeds",
}
_METAVARS = {
    "on_majority_lost": "ACTION",
    "data_dir": "DIR",
    "name": "NAME",
    "group": "NAME",
    "key": "FILE",
    "allowed": "FILE",
    "metrics": "PORT",
    "seeds": "LIST",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add a flag for each setting. Flags have no defaults, because an omitted setting may come from another source."""
    for name, text in TEXTS.items():
        flags = [f"--{name.replace('_', '-')}"]
        if name == "data_dir":
            flags.insert(0, "-d")
        metavar = _METAVARS.get(name, "ADDRESS")
        parser.add_argument(*flags, dest=name, metavar=metavar, help=f"{text} (COORD_{name.upper()})")
    parser.add_argument(
        "--peers",
        metavar="LIST",
        help="all members, including this one; for example a=tcp://..,b=tcp://..,c=.. or app-{0..2}.app:7400 or "
        "dns+tcp://app.internal:7400?members=3 (COORD_PEERS)",
    )
    parser.add_argument(
        "--option",
        dest="options",
        metavar="NAME=VALUE",
        action="append",
        help="set a field of coord.Options, such as heartbeat=0.1, election_timeout=[1,2] or "
        "metric_patterns=[a/*,b/*]; may be repeated (COORD_OPTIONS, separated by spaces)",
    )
    for name, text in SWITCHES.items():
        flag = {"action": "store_true", "default": None, "help": f"{text} (COORD_{name.upper()}=1)"}
        parser.add_argument(f"--{name.replace('_', '-')}", **flag)  # type: ignore[arg-type]
    for name, text in COUNTS.items():
        parser.add_argument(f"--{name}", type=int, metavar="COUNT", help=f"{text} (COORD_{name.upper()})")
    parser.add_argument(
        "--config",
        metavar="FILE",
        help="TOML file with settings named like these flags, plus [peers] and [options] tables (COORD_CONFIG)",
    )


def merged_settings(args: argparse.Namespace, environment: Mapping[str, str]) -> Settings:
    """Merge the settings from all sources. Raises ConfigurationError, naming the setting, if a value is invalid."""
    return merge(*read(environment, _from_flags(args), args.config))


def settings_of(args: argparse.Namespace, environment: Mapping[str, str]) -> Settings:
    """Like `merged_settings`, but also check that they suit a member."""
    settings = merged_settings(args, environment)
    if not settings.data_dir:
        raise ConfigurationError(
            "data_dir is missing. The member needs a directory for its log. Pass --data-dir DIR, or set COORD_DATA_DIR."
        )
    settings.require_own_key()
    if settings.control and settings.voters is not None:
        raise ConfigurationError(
            "--control cannot be combined with --voters, because an elastic group needs the control socket in the data "
            "directory. Remove --control or COORD_CONTROL, and pass --data-dir to the other commands."
        )
    return replace(settings, data_dir=expand_path(settings.data_dir))


def _from_flags(args: argparse.Namespace) -> dict[str, Any]:
    names = (*TEXTS, *SWITCHES, *COUNTS)
    found = {name: getattr(args, name) for name in names if getattr(args, name) is not None}
    if args.peers is not None:
        found["peers"] = peer_list.read(args.peers, "--peers")
    if args.options:
        found["options"] = parse_options(args.options, "--option")
    return found
