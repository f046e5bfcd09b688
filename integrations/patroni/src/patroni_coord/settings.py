"""The `coord` section of Patroni's configuration, and the PATRONI_COORD_* environment variables."""

import difflib
import math
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

import yaml

import coord
from coord._backends.member_config import VOTERS
from coord._settings.paths import expand_path
from coord._text.strings import split_list

_PREFIX = "PATRONI_COORD_"
#: Settings that Patroni copies into the section of every store.
_FROM_PATRONI = {"namespace", "name", "scope", "site", "loop_wait", "patronictl", "ttl", "retry_timeout"}


@dataclass(frozen=True)
class Settings:
    """Validated settings. README.md describes each field."""

    name: str
    seeds: list[str]
    bind: str | None = None
    advertise: str | None = None
    data_dir: str | None = None
    expect: int | None = None
    voters: int | None = None
    group: str = "patroni"
    key: str | None = None
    allowed: str | None = None
    insecure: bool = False
    mode: Literal["process", "thread"] = "process"
    leave_on_stop: bool = True
    dismiss_after: float = 3600.0
    metrics: str | None = None
    options: coord.Options = field(default_factory=coord.Options)

    @property
    def uses_dns(self) -> bool:
        """Whether `seeds` is a DNS name, which cannot be combined with other addresses."""
        return any(seed.startswith("dns+") for seed in self.seeds)

    def for_client(self) -> dict[str, Any]:
        """Return the arguments of `coord.connect`, except for the addresses. Reads the key files."""
        keys = coord.Keys.load(self.key, self.allowed) if self.key else None
        return {"name": self.name, "group": self.group, "options": self.options, "keys": keys}

    def for_member(self) -> dict[str, Any]:
        """Return the arguments of `coord.open` and `coord.Node`. Reads the key files."""
        same = ("seeds", "bind", "advertise", "data_dir", "insecure", "mode", "metrics", "voters")
        return {
            **self.for_client(),
            **{name: getattr(self, name) for name in same},
            "expect": self.expect or (None if self.uses_dns else len(self.seeds)),
            "leave_on_stop": self.leave_on_stop and self.voters is None,
        }

    def check(self) -> None:
        """Raise the ConfigurationError that coord would raise at the start. Starts nothing."""
        coord.Client(self.seeds, **self.for_client())
        if self.bind:
            coord.Node(**{**self.for_member(), "mode": "thread"})


def read(section: Mapping[str, Any], environment: Mapping[str, str] = os.environ) -> Settings:
    """Parse `section`, which also contains Patroni's `name`. Environment variables take precedence.

    Raises ConfigurationError, with one line for each problem.
    """
    given = {str(name): value for name, value in section.items() if name not in _FROM_PATRONI and value is not None}
    # An empty variable counts as not set, as Patroni's own do.
    variables = {name: text for name, text in environment.items() if name.startswith(_PREFIX) and text}
    given |= {name.removeprefix(_PREFIX).lower(): text for name, text in variables.items()}
    values, problems = {}, []
    for name, value in given.items():
        if name not in _READERS:
            near = difflib.get_close_matches(name, _READERS, 1) or _READERS
            problems.append(f"coord.{name} is not a setting. Did you mean {', '.join(near)}?")
            continue
        try:
            values[name] = _READERS[name](value)
        except (TypeError, ValueError, yaml.YAMLError) as error:
            problems.append(f"coord.{name}={value!r}: {error}")
    if "seeds" not in given:
        problems.append("coord.seeds is missing. List the members' addresses, such as [10.0.0.1:7400, ...].")
    problems += [f"coord.{a} needs coord.{b}, which is missing" for a, b in _NEEDS if a in given and b not in given]
    if "voters" in given:
        problems += [
            f"coord.{name} cannot be combined with coord.voters, with which the group manages its members. Remove it."
            for name in ("leave_on_stop", "dismiss_after")
            if name in given
        ]
    if problems:
        raise coord.ConfigurationError("\n".join(problems))
    return Settings(name=str(section["name"]), **values)


def _text(value: object) -> str:
    if not isinstance(value, str) or not value.strip():
        raise ValueError("expected a non-empty string")
    return value.strip()


def _path(value: object) -> str:
    return expand_path(_text(value))


def _address(value: object) -> str:
    if not isinstance(value, str) or ":" not in value:
        raise ValueError("expected a host and a port, such as 10.0.0.1:7400")
    address = value.strip(" '\"")  # Patroni's own lists in the environment have quotes
    return address if "://" in address else f"tcp://{address}"


def _addresses(value: object) -> list[str]:
    listed = split_list(value) if isinstance(value, str) else value
    if not isinstance(listed, list) or not listed:
        raise ValueError("expected a list of addresses, such as [10.0.0.1:7400, 10.0.0.2:7400, 10.0.0.3:7400]")
    addresses = [_address(each) for each in listed]
    if len(set(addresses)) < len(addresses):
        raise ValueError("expected a list without duplicate addresses")
    return addresses


def _parsed(value: object) -> object:
    """Parse a string from the environment as YAML, so that it has the same meaning as in the file."""
    return yaml.safe_load(value) if isinstance(value, str) else value


def _flag(value: object) -> bool:
    if (flag := _parsed(value)) not in (True, False):
        raise ValueError("expected true or false")
    return bool(flag)


def _count(value: object) -> int:
    count = _parsed(value)
    if type(count) is not int or count < 1:
        raise ValueError("expected the number of initial members, such as 3")
    return count


def _voters(value: object) -> int:
    count = _parsed(value)
    if type(count) is not int or count not in VOTERS:
        raise ValueError("expected 3, 5 or 7")
    return count


def _seconds(value: object) -> float:
    seconds = math.inf if value == "never" else _parsed(value)
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not seconds >= 1:
        raise ValueError("expected a number of seconds (at least 1) or 'never'")
    return seconds


def _mode(value: object) -> object:
    if value not in ("process", "thread"):
        raise ValueError("expected process or thread")
    return value


def _options(value: object) -> coord.Options:
    given = _parsed(value)
    if not isinstance(given, dict):
        raise ValueError("expected fields of coord.Options, such as {election_timeout: [1, 2]}")
    fields: dict[str, Any] = {name: tuple(each) if isinstance(each, list) else each for name, each in given.items()}
    return coord.Options(**fields)


_READERS: dict[str, Callable[[object], Any]] = {
    "seeds": _addresses,
    "bind": _address,
    "advertise": _address,
    "data_dir": _path,
    "expect": _count,
    "voters": _voters,
    "group": _text,
    "key": _path,
    "allowed": _path,
    "insecure": _flag,
    "mode": _mode,
    "leave_on_stop": _flag,
    "dismiss_after": _seconds,
    "metrics": str,
    "options": _options,
}
_NEEDS = (("bind", "data_dir"), ("data_dir", "bind"), ("advertise", "bind"), ("metrics", "bind"), ("allowed", "key"))
