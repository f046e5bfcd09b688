"""The settings of `coord node`: from flags, from the environment, from a TOML file, in this order of precedence.

What must not live here: what the settings mean and most of their checks (`coord.node`, `coord.options`).
"""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, fields
from typing import Any, Literal

import coord.peer_list as peer_list
from coord.errors import ConfigurationError
from coord.options import Options
from coord.peer_list import DnsName
from coord.system.paths import expand_path
from coord.system.texts import decode_settings, split_list, unquote, variable

#: Settings whose value is a text, each with the help of its flag. In the environment they are COORD_NAME and so on.
TEXTS = {
    "name": "this member's name; default: a group of one, or with DNS seeds the host name and a suffix",
    "bind": "where it listens for the others, tcp://ADDRESS:PORT or ipc://PATH",
    "advertise": "what the others dial, when that differs from --bind",
    "seeds": "in place of --peers: comma-separated addresses of some members, or dns+tcp://HOST:PORT with --voters; "
    "join their group, or bootstrap it",
    "on_majority_lost": "wait, or recover: with DNS seeds, continue with the survivors, which may lose acknowledged "
    "writes; default: wait",
    "data_dir": "directory for its log and snapshots, its alone",
    "group": "name of the group; default: coord",
    "key": "file of this process's secret key, from coord keygen; default: no encryption",
    "allowed": "file of the public keys that are believed; default: the one of --key",
    "metrics": "port, or ADDRESS:PORT, at which to serve metrics, probes and a status page; default: nowhere",
    "control": "where it takes commands, ipc://PATH or loopback tcp://; default: control.sock in the data directory",
}
#: Settings that are on or off, each with the help of its flag. In the environment they are COORD_JOIN=1 and so on.
SWITCHES = {
    "insecure": "allow to listen beyond this machine, unencrypted and open to all",
    "join": "never found a group: wait to be taken into one, see coord member add",
    "leave_on_stop": "give up the vote at a clean stop if three voters are left, until the next start",
}
#: Settings that are whole numbers, each with the help of its flag. In the environment they are COORD_EXPECT and so on.
COUNTS = {
    "expect": "how many of the peers or seeds must be up to bootstrap a group",
    "voters": "3, 5 or 7: keep that many voters, and add and remove members automatically; needs --seeds",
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
    """Everything `coord node` needs; not yet checked by `coord.Node`."""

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
    """Add a flag for each setting. No flag has a default: a setting that is not given may be in the environment or in
    the file."""
    for name, text in TEXTS.items():
        flags = [f"--{name.replace('_', '-')}"]
        if name == "data_dir":
            flags.insert(0, "-d")
        metavar = _METAVARS.get(name, "ADDRESS")
        parser.add_argument(*flags, dest=name, metavar=metavar, help=f"{text} (COORD_{name.upper()})")
    parser.add_argument(
        "--peers",
        metavar="LIST",
        help="all members, this one included: a=tcp://..,b=tcp://..,c=.. or app-{0..2}.app:7400 or "
        "dns+tcp://app.internal:7400?members=3 (COORD_PEERS)",
    )
    parser.add_argument(
        "--option",
        dest="options",
        metavar="NAME=VALUE",
        action="append",
        help="a field of coord.Options: heartbeat=0.1, election_timeout=[1,2], metric_patterns=[a/*,b/*]; may be "
        "repeated (COORD_OPTIONS, separated by spaces)",
    )
    for name, text in SWITCHES.items():
        flag = {"action": "store_true", "default": None, "help": f"{text} (COORD_{name.upper()}=1)"}
        parser.add_argument(f"--{name.replace('_', '-')}", **flag)  # type: ignore[arg-type]
    for name, text in COUNTS.items():
        parser.add_argument(f"--{name}", type=int, metavar="COUNT", help=f"{text} (COORD_{name.upper()})")
    parser.add_argument(
        "--config", metavar="FILE", help="TOML with the same names, and tables [peers] and [options] (COORD_CONFIG)"
    )


def settings_of(args: argparse.Namespace, environment: Mapping[str, str]) -> NodeSettings:
    """The settings; ConfigurationError says what is wrong, and where it was read."""
    path = args.config or variable("COORD_CONFIG", environment)
    found = _read_file(expand_path(path)) if path else {}
    found.update(_from_environment(environment))
    found.update(_from_flags(args))
    if not found.get("data_dir"):
        raise ConfigurationError(
            "data_dir is missing: give --data-dir DIR, or set COORD_DATA_DIR; the log is kept there"
        )
    found["data_dir"] = expand_path(found["data_dir"])
    if found.get("allowed") and not found.get("key"):
        raise ConfigurationError(
            "key is missing: a member with a list of allowed keys needs a key of its own; see coord keygen"
        )
    if found.get("control") and found.get("voters") is not None:
        raise ConfigurationError(
            "control cannot be combined with voters. Such a member takes commands only in its data directory. Remove "
            "--control or COORD_CONTROL, and pass --data-dir to the other commands."
        )
    options = found.pop("options", {})
    for name in options:
        if name not in _OPTION_DEFAULTS:
            raise ConfigurationError(f"there is no option {name!r}; there are {', '.join(sorted(_OPTION_DEFAULTS))}")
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
                raise ConfigurationError(f"COORD_{name.upper()}={value!r}: expected true or false")
            found[name] = _BOOLEANS[value.lower()]
    for name in COUNTS:
        if value := variable(f"COORD_{name.upper()}", environment):
            found[name] = _parse_number(value)
            if not isinstance(found[name], int):
                raise ConfigurationError(f"COORD_{name.upper()}={value!r}: expected a number of members")
    return found


def parse_peers(text: str, where: str) -> Mapping[str, str] | DnsName:
    """Read a list of members without asking a name server; `coord.peer_list` describes its forms."""
    return peer_list.read(text, where)


def _parse_options(parts: Iterable[str], where: str) -> dict[str, Any]:
    options: dict[str, Any] = {}
    for part in parts:
        name, separator, text = map(str.strip, part.partition("="))
        if not separator:
            raise ConfigurationError(f"{where}: {part!r} is not NAME=VALUE; write for example heartbeat=0.1")
        if name in options:
            raise ConfigurationError(f"{where}: {name!r} is given twice")
        options[name] = _parse_option(unquote(text), _OPTION_DEFAULTS.get(name))
    return options


def _parse_option(text: str, default: object) -> object:
    """Convert `text` to the type of the option's default. If that fails, leave it for `Options` to reject."""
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
    """The settings in the TOML file, with their names and types checked."""
    found = _load_toml(path)
    for name, value in found.items():
        if name not in _NAMES:
            raise ConfigurationError(f"{path}: there is no setting {name!r}; there are {', '.join(sorted(_NAMES))}")
        wanted = bool if name in SWITCHES else int if name in COUNTS else str if name in TEXTS else dict
        if type(value) is str and "\0" in value:
            raise ConfigurationError(f"{path}: {name} contains a NUL character")
        if name == "peers" and type(value) is str:
            found[name] = parse_peers(value, f"{path}: peers")
        elif name == "metrics" and type(value) is int:
            found[name] = str(value)
        elif type(value) is not wanted and (name, type(value)) != ("seeds", list):
            raise ConfigurationError(f"{path}: {name} is a {type(value).__name__}; expected {_KINDS[wanted]}")
    return found


_KINDS: dict[type, str] = {bool: "true or false", int: "a whole number", str: "text", dict: "a table"}


def _load_toml(path: str) -> dict[str, Any]:
    if sys.version_info >= (3, 11):
        import tomllib

        try:
            with open(path, "rb") as file:
                return tomllib.loads(decode_settings(file.read()))
        except OSError as error:
            raise ConfigurationError(f"{path} cannot be read: {error.strerror}") from error
        except (ValueError, RecursionError) as error:
            raise ConfigurationError(f"{path} is not TOML: {error}") from error
    raise ConfigurationError("--config needs Python 3.11 or later; give flags or environment variables instead")
