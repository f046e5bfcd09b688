"""Reads the settings of a deployment, for `coord.from_env` and for the `coord` command.

Flags override variables, which override the TOML file, which overrides the arguments of `from_env`.
"""

import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, fields, replace
from typing import Any, Literal

import coord.peer_list as peer_list
from coord._backends.stores import Store, store_of
from coord._consensus.security.keys import Keys, with_allowed
from coord._platform import forks
from coord._platform.files import read_bytes
from coord._settings import variables
from coord._settings.paths import expand_path
from coord._settings.variables import BOOLEANS, COUNTS, SWITCHES, TEXTS, name_of
from coord._text.passwords import without_passwords
from coord._text.strings import decode, split_list, unquote
from coord._text.time_text import parse_duration
from coord.errors import ConfigurationError
from coord.options import Options
from coord.peer_list import DnsName

_IN_FILE = sorted((*TEXTS, *SWITCHES, *COUNTS, "peers", "options"))
_SETTABLE = {*_IN_FILE, "secret"}
_OPTION_DEFAULTS = {field.name: field.default for field in fields(Options)}
_FLOATS = {name for name, default in _OPTION_DEFAULTS.items() if type(default) is float}
_DURATIONS = _FLOATS - {"clock_drift"} | {"election_timeout"}
_SIZES = {name for name in _OPTION_DEFAULTS if "bytes" in name}
#: A size with a unit, as the reference of the options prints it.
_SIZE = re.compile(r"([0-9]{1,20})\s*([KMGT])iB")
#: The white space between a number and its unit.
_BEFORE_UNIT = r"(?<=\d)\s+(?=[a-zA-Z]+\b(?!\s*=))"
#: One item of COORD_OPTIONS. White space and commas separate items, except around "=", within brackets or quotes, and
#: before a unit.
_OPTION = re.compile(rf"""[^\s,=]*\s*=\s*(?:"[^"=]*"|'[^'=]*')?(?:[\[(][^\])]*[\])]|[^\s,]|{_BEFORE_UNIT})*|[^\s,]+""")
_KEY = re.compile(r"[0-9a-fA-F]{64}")


@dataclass(frozen=True)
class Settings:
    """The merged settings, before a backend has validated them."""

    data_dir: str = ""
    options: Options = field(default_factory=Options)
    name: str | None = None
    bind: str | None = None
    advertise: str | None = None
    peers: Mapping[str, str] | DnsName | None = None
    group: str = "coord"
    key: str | None = None
    allowed: str | None = None
    metrics: int | str | None = None
    control: str | None = None
    insecure: bool = False
    join: bool = False
    seeds: Sequence[str] | str | None = None
    leave_on_stop: bool = False
    expect: int | None = None
    voters: int | None = None
    on_majority_lost: Literal["wait", "recover"] = "wait"
    #: Only `from_env` sets the mode, because `coord node` is a separate process already.
    mode: Literal["auto", "thread", "process"] = "auto"
    #: May contain a password.
    endpoints: Sequence[str] | str | None = field(default=None, repr=False)
    secret: str | None = field(default=None, repr=False)
    #: For each setting that came from a variable or from the file, the name of that variable or file.
    sources: Mapping[str, str] = field(default_factory=dict, compare=False)

    @property
    def store(self) -> Store | None:
        """The kind of external store that `endpoints` selects, if any."""
        found = store_of(self.endpoints)
        return None if found is None else found[0]

    @property
    def is_alone(self) -> bool:
        """Whether no setting leads to another machine."""
        return not (self.endpoints or self.peers or self.seeds or self.join)

    @property
    def is_etcd(self) -> bool:
        return self.store == "etcd"

    @property
    def is_postgres(self) -> bool:
        return self.store == "PostgreSQL"

    @property
    def addresses(self) -> Sequence[str] | str:
        """The `addresses` argument of `coord.Client`."""
        if found := store_of(self.endpoints):
            return found[1]
        return split_list(self.endpoints) if isinstance(self.endpoints, str) else self.endpoints or ()

    def require_own_key(self) -> None:
        """Raise ConfigurationError if there is a list of allowed keys, but no key for this process."""
        if self.allowed and not (self.key or self.secret):
            raise ConfigurationError(
                f"{'The key' if 'allowed' in self.sources else '--key'} is missing. A process with a list of allowed "
                f"keys ({self.sources.get('allowed', '--allowed')}) needs its own key. Set COORD_KEY to its key file, "
                "or COORD_SECRET to its secret. See docs/advanced/permissions.md."
            )

    def load_keys(self) -> Keys | None:
        """Return the keys, or None if none are set. A key file takes precedence over the secret.

        Raises ConfigurationError.
        """
        self.require_own_key()
        if self.key and _KEY.fullmatch(self.key) and not os.path.exists(self.key):
            raise ConfigurationError(
                f"{self.sources.get('key', '--key')} contains a key instead of the path of a key file. Pass the path, "
                "or set COORD_SECRET to the key."
            )
        if self.key:
            with self._reading("key"):
                keys = Keys.load(self.key)
        elif self.secret:
            with self._reading("secret"):
                keys = Keys(self.secret)
        else:
            return None
        with self._reading("allowed"):
            return with_allowed(keys, self.allowed or None)

    @contextmanager
    def _reading(self, setting: str) -> Iterator[None]:
        try:
            yield
        except ConfigurationError as error:
            if setting not in self.sources:
                raise
            raise ConfigurationError(f"{self.sources[setting]}: {str(error).removeprefix('secret: ')}") from None

    @contextmanager
    def naming_sources(self) -> Iterator[None]:
        """Add to a ConfigurationError of the block the variable or file behind each argument that it mentions."""
        try:
            yield
        except ConfigurationError as error:
            message = str(error)
            notes = [
                f"{setting} is set by {source}"
                for setting, source in self.sources.items()
                if re.search(_MENTIONS.get(setting, rf"(?<![\w-]){setting}(?:[=:\[]| \(| does not)"), message)
            ]
            if notes:
                message = f"{message.removesuffix('.')}. Here, {', and '.join(notes)}."
                for setting in dict.fromkeys(re.findall(r"\b(\w+)=", message)):
                    if (name := "secret" if setting == "keys" else setting) in _SETTABLE - self.sources.keys():
                        message += f" {name_of(name)} sets {setting}."
            if (message := without_passwords(message)) == str(error):
                raise
            raise ConfigurationError(message) from None


#: How the errors of the backends refer to a setting, if not as an argument of that name.
_MENTIONS = {
    "endpoints": r"^addresses|(?:etcd|PostgreSQL) address",
    "options": rf"\b(?:{'|'.join(_OPTION_DEFAULTS)})\b",
    "name": r"\bname=|does not name this member|this process's key for",
    **dict.fromkeys(("key", "secret", "allowed"), r"^keys:"),
}


def read(
    environment: Mapping[str, str], flags: Mapping[str, Any] | None = None, config: str | None = None
) -> tuple[dict[str, Any], dict[str, str]]:
    """Return the settings that the file, the variables and `flags` set, and their `Settings.sources`.

    `config` overrides COORD_CONFIG. Raises ConfigurationError, which names the source of the invalid value.
    """
    path = config or variables.text("config", environment)
    try:
        in_file = _read_file(path) if path else {}
    except ConfigurationError as error:
        raise ConfigurationError(without_passwords(f"{'' if config else 'COORD_CONFIG: '}{error}")) from None
    in_variables, flags = _read_variables(environment), flags or {}
    sources = dict.fromkeys(in_file, str(path)) | {setting: name_of(setting) for setting in in_variables}
    return {**in_file, **in_variables, **flags}, {name: source for name, source in sources.items() if name not in flags}


def merge(found: Mapping[str, Any], sources: Mapping[str, str], options: Options | None = None) -> Settings:
    """Return the `Settings` for the result of `read`. Its options replace single fields of `options`."""
    where = f"{sources['options']}: " if "options" in sources else ""
    changes = found.get("options", {})
    for name in changes:
        if name not in _OPTION_DEFAULTS:
            valid = ", ".join(sorted(_OPTION_DEFAULTS))
            raise ConfigurationError(f"{where}Unknown option {name!r}. Valid options: {valid}")
    try:
        options = replace(options or Options(), **{name: _without_unit(name, changes[name]) for name in changes})
    except OverflowError as error:
        raise ConfigurationError(f"{where}an option is out of range: {error}") from error
    except ConfigurationError as error:
        raise ConfigurationError(f"{where}{error}") from None
    return Settings(**{**found, "options": options, "sources": sources})


def _without_unit(name: str, value: Any) -> Any:
    """Convert the strings in the value of a duration to seconds, and a size to bytes. Return other values as is."""
    if name in _SIZES and isinstance(value, str):
        if (size := _SIZE.fullmatch(value)) is None:
            raise ConfigurationError(
                f"{name}={value!r:.100}: expected a whole number of bytes, KiB, MiB, GiB or TiB, such as 128MiB"
            )
        return int(size[1]) * 1024 ** ("KMGT".index(size[2]) + 1)
    if name not in _DURATIONS:
        return value
    try:
        if isinstance(value, list):
            return [parse_duration(part) if isinstance(part, str) else part for part in value]
        return parse_duration(value) if isinstance(value, str) else value
    except ValueError as error:
        raise ConfigurationError(f"{name}={value!r:.100}: {error}") from None


def _read_variables(environment: Mapping[str, str]) -> dict[str, Any]:
    found: dict[str, Any] = {name: variables.text(name, environment) for name in (*TEXTS, "endpoints", "secret")}
    try:
        if peers := variables.text("peers", environment):
            found["peers"] = peer_list.read(peers, "COORD_PEERS", environment)
    except ConfigurationError as error:
        raise ConfigurationError(without_passwords(str(error))) from None
    if options := variables.text("options", environment):
        found["options"] = parse_options(_OPTION.findall(options), "COORD_OPTIONS")
    found |= {name: variables.switch(name, environment) for name in SWITCHES}
    found |= {name: variables.count(name, environment) for name in COUNTS}
    return {name: value for name, value in found.items() if value is not None}


def parse_options(parts: Iterable[str], where: str) -> dict[str, Any]:
    """Parse items of the form NAME=VALUE. `where` names their source in errors."""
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
        return BOOLEANS.get(text.lower(), text)
    if isinstance(default, tuple):
        items = split_list(text[1:-1] if text[:1] + text[-1:] in ("[]", "()") else text)
        # The only option that is an empty tuple by default is a list of strings.
        return [_parse_number(unquote(item)) if default else unquote(item) for item in items]
    return _parse_number(text)


def _parse_number(text: str) -> object:
    for kind in (int, float):
        with suppress(ValueError):
            return kind(text)
    return text


def _read_file(path: str) -> dict[str, Any]:
    """Read the settings from a TOML file, and check their names and types."""
    found = _load_toml(expand_path(path))
    for name, value in found.items():
        if name not in _IN_FILE:
            raise ConfigurationError(f"{path}: unknown setting {name!r}. Valid settings: {', '.join(_IN_FILE)}")
        wanted = bool if name in SWITCHES else int if name in COUNTS else str if name in TEXTS else dict
        if type(value) is str and "\0" in value:
            raise ConfigurationError(f"{path}: {name} contains a NUL character")
        if name == "peers" and type(value) is str:
            found[name] = peer_list.read(value, f"{path}: peers")
        elif name == "metrics" and type(value) is int:
            found[name] = str(value)
        elif type(value) is not wanted and (name, type(value)) != ("seeds", list):
            raise ConfigurationError(f"{path}: {name} must be {_KINDS[wanted]}, got {type(value).__name__}")
    return found


_KINDS: dict[type, str] = {bool: "true or false", int: "an integer", str: "a string", dict: "a table"}


def _load_toml(path: str) -> dict[str, Any]:
    with forks.importing("tomllib"):
        import tomllib

    try:
        return tomllib.loads(decode(read_bytes(path)))
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be read: {error.strerror}") from error
    except (ValueError, RecursionError) as error:
        raise ConfigurationError(f"{path} is not valid TOML: {error}") from error
