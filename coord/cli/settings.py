"""Reads the settings of `coord node` from flags, the environment and a TOML file, in that order of precedence."""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, fields
from typing import Any, Literal

import coord.peer_list as peer_list
from coord._platform.paths import expand_path
from coord._platform.strings import decode_settings, split_list, unquote, variable
from coord.errors import ConfigurationError
from coord.options import Options
from coord.peer_list import DnsName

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
    "key": "this process's secret key file, from coord keygen; default: no encryption",
    "allowed": "file that lists the trusted public keys; default: trust only the key from --key",
    "metrics": "port or ADDRESS:PORT for serving metrics, probes and a status page; default: disabled",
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
    "expect": "how many of the peers or seeds must be up to bootstrap a group",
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
_NAMES = {*TEXTS, *SWITCHES, *COUNTS, "peers", "options"}
_BOOLEANS = dict.fromkeys(("1", "true", "yes", "on"), True) | dict.fromkeys(("0", "false", "no", "off"), False)
_OPTION_DEFAULTS = {field.name: field.default for field in fields(Options)}
#: One item of COORD_OPTIONS. White space and commas separate items, except around "=" and within brackets.
_OPTION = re.compile(r"[^\s,=]*\s*=\s*(?:[\[(][^\])]*[\])]|[^\s,])*|[^\s,]+")


@dataclass(frozen=True)
class NodeSettings:
    """The settings of `coord node`, before `coord.Node` has validated them."""

    data_dir: str
    options: Options
    name: str | None = None
    bind: str | None = None
    advertise: str | None = None
    peers: Mapping[str, str] | DnsName | None = None
    group: str = "coord"
    key: str | None = None
    allowed: str | None = None
    metrics: str | None = None
    control: str | None = None
    insecure: bool = False
    join: bool = False
    seeds: list[str] | str | None = None
    leave_on_stop: bool = False
    expect: int | None = None
    voters: int | None = None
    on_majority_lost: Literal["wait", "recover"] = "wait"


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


def settings_of(args: argparse.Namespace, environment: Mapping[str, str]) -> NodeSettings:
    """Merge the settings from all sources. Raises ConfigurationError, naming the setting, if a value is invalid."""
    path = args.config or variable("COORD_CONFIG", environment)
    found = _read_file(expand_path(path)) if path else {}
    found.update(_from_environment(environment))
    found.update(_from_flags(args))
    if not found.get("data_dir"):
        raise ConfigurationError(
            "data_dir is missing. The member needs a directory for its log. Pass --data-dir DIR, or set COORD_DATA_DIR."
        )
    found["data_dir"] = expand_path(found["data_dir"])
    if found.get("allowed") and not found.get("key"):
        raise ConfigurationError(
            "--key is missing. A member with a list of allowed keys needs its own key. Create one with coord keygen."
        )
    if found.get("control") and found.get("voters") is not None:
        raise ConfigurationError(
            "--control cannot be combined with --voters, because an elastic group needs the control socket in the data "
            "directory. Remove --control or COORD_CONTROL, and pass --data-dir to the other commands."
        )
    options = found.pop("options", {})
    for name in options:
        if name not in _OPTION_DEFAULTS:
            raise ConfigurationError(f"Unknown option {name!r}. Valid options: {', '.join(sorted(_OPTION_DEFAULTS))}")
    try:
        return NodeSettings(options=Options(**options), **found)
    except OverflowError as error:
        raise ConfigurationError(f"an option is out of range: {error}") from error


def _from_flags(args: argparse.Namespace) -> dict[str, Any]:
    names = (*TEXTS, *SWITCHES, *COUNTS)
    found = {name: getattr(args, name) for name in names if getattr(args, name) is not None}
    if args.peers is not None:
        found["peers"] = parse_peers(args.peers, "--peers")
    if args.options:
        found["options"] = _parse_options(args.options, "--option")
    return found


def _from_environment(environment: Mapping[str, str]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name in TEXTS:
        if value := variable(f"COORD_{name.upper()}", environment):
            found[name] = value
    if peers := variable("COORD_PEERS", environment):
        found["peers"] = parse_peers(peers, "COORD_PEERS")
    if options := variable("COORD_OPTIONS", environment):
        found["options"] = _parse_options(_OPTION.findall(options), "COORD_OPTIONS")
    for name in SWITCHES:
        if value := variable(f"COORD_{name.upper()}", environment):
            if value.lower() not in _BOOLEANS:
                raise ConfigurationError(f"COORD_{name.upper()} must be true or false, got {value!r}")
            found[name] = _BOOLEANS[value.lower()]
    for name in COUNTS:
        if value := variable(f"COORD_{name.upper()}", environment):
            found[name] = _parse_number(value)
            if not isinstance(found[name], int):
                raise ConfigurationError(f"COORD_{name.upper()} must be an integer, got {value!r}")
    return found


def parse_peers(text: str, where: str) -> Mapping[str, str] | DnsName:
    """Parse a member list without DNS lookups. `coord.peer_list` describes the accepted forms."""
    return peer_list.read(text, where)


def _parse_options(parts: Iterable[str], where: str) -> dict[str, Any]:
    options: dict[str, Any] = {}
    for part in parts:
        name, separator, text = map(str.strip, part.partition("="))
        if not separator:
            raise ConfigurationError(f"{where}: {part!r} must have the form NAME=VALUE, such as heartbeat=0.1")
        if name in options:
            raise ConfigurationError(f"{where}: {name!r} is set more than once")
        options[name] = _parse_option(unquote(text), _OPTION_DEFAULTS.get(name))
    return options


def _parse_option(text: str, default: object) -> object:
    """Convert `text` to the type of the option's default. Invalid text is returned as is, for `Options` to reject."""
    if isinstance(default, bool):
        return _BOOLEANS.get(text.lower(), text)
    if isinstance(default, tuple):
        items = split_list(text[1:-1] if text[:1] + text[-1:] in ("[]", "()") else text)
        # The only option that is an empty tuple by default is a list of strings.
        return [_parse_number(item) if default else unquote(item) for item in items]
    return _parse_number(text)


def _parse_number(text: str) -> object:
    for kind in (int, float):
        with suppress(ValueError):
            return kind(text)
    return text


def _read_file(path: str) -> dict[str, Any]:
    """Read the settings from a TOML file, and check their names and types."""
    found = _load_toml(path)
    for name, value in found.items():
        if name not in _NAMES:
            raise ConfigurationError(f"{path}: unknown setting {name!r}. Valid settings: {', '.join(sorted(_NAMES))}")
        wanted = bool if name in SWITCHES else int if name in COUNTS else str if name in TEXTS else dict
        if type(value) is str and "\0" in value:
            raise ConfigurationError(f"{path}: {name} contains a NUL character")
        if name == "peers" and type(value) is str:
            found[name] = parse_peers(value, f"{path}: peers")
        elif name == "metrics" and type(value) is int:
            found[name] = str(value)
        elif type(value) is not wanted and (name, type(value)) != ("seeds", list):
            raise ConfigurationError(f"{path}: {name} must be {_KINDS[wanted]}, got {type(value).__name__}")
    return found


_KINDS: dict[type, str] = {bool: "true or false", int: "an integer", str: "a string", dict: "a table"}


def _load_toml(path: str) -> dict[str, Any]:
    if sys.version_info >= (3, 11):
        import tomllib

        try:
            with open(path, "rb") as file:
                return tomllib.loads(decode_settings(file.read()))
        except OSError as error:
            raise ConfigurationError(f"{path} cannot be read: {error.strerror}") from error
        except (ValueError, RecursionError) as error:
            raise ConfigurationError(f"{path} is not valid TOML: {error}") from error
    raise ConfigurationError("--config needs Python 3.11 or later. Use flags or environment variables instead.")
