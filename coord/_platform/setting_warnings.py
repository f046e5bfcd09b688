"""Finds settings that are accepted, but were probably not meant. Most of them give each machine its own locks.

They cause warnings instead of errors, because a deployment may already keep its data under such a setting. No message
quotes a value, which may contain a password.
"""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Iterable, Mapping

from coord._platform.logs import blocking_logger
from coord._platform.strings import variable
from coord._platform.variables import BOOLEANS, NAMES, PREFIX, name_of, text

#: The settings that connect a process to other machines.
LINKS = ("endpoints", "peers", "seeds")
ALONE = "This machine uses a group of its own, so it shares no locks, leaders or jobs with other machines."

#: The `difflib` ratio from which an unknown name counts as a misspelling. Two swapped letters in "peers" give 0.8.
_SIMILAR = 0.8
#: The variables that Kubernetes sets for a Service named coord, and that the coord command sets for its child.
_INJECTED = re.compile(r"_PORT$|_PORT_\d+_|_SERVICE_(HOST|PORT)|^COORD_(LOCK_|JOB_|ELECTION$|SEQUENCER$|TOKEN$)")
_ADDRESS_NAME = re.compile(
    r"^COORD_(\w+_)?(URL|URI|DSN|DB|DATABASE|POSTGRES|POSTGRESQL|ETCD|BACKEND|STORE|ADDR|ADDRESS|HOST|SERVER|CLUSTER"
    r"|NODE|MEMBER)(E?S)?$|(^|[_ ])CO+R+D[\W_]*(ENDPOINT|PEER|SEED)S?\s*$"
)
_ADDRESS_VALUE = re.compile(r"(tcp|ipc|etcds?|postg[\w+]+)://")
#: A bare $NAME counts only as a whole word, because a password may contain a dollar sign.
_UNEXPANDED = re.compile(r"\$\{[^}]+\}|\$\([^)]+\)|\{\{.+\}\}|^\$[a-z_]|(?<![^\s/:@=,._-])\$[A-Z_][A-Z0-9_]+\b")
_COMMENT = re.compile(r"(^|\s)#")


def log(warnings: Iterable[str]) -> None:
    for warning in warnings:
        blocking_logger("coord.host").warning("%s", warning)  # `Log` would start a thread


def misspellings() -> dict[str, str]:
    """Return a warning for each variable that coord ignores, but whose name resembles that of an unset variable."""
    warnings = {}
    for name in _unknown_variables():
        if name.upper().startswith(PREFIX):
            for setting in difflib.get_close_matches(name[len(PREFIX) :].lower(), NAMES, 1, _SIMILAR):
                if text(setting) is None:
                    warnings[name] = f"The environment variable {name} has no effect. Did you mean {name_of(setting)}?"
    return warnings


def unprocessed_values(arguments: Mapping[str, object]) -> list[str]:
    """Return a warning for each variable or argument with syntax that only a shell would have processed."""
    values: dict[str, object] = {name_of(setting): text(setting) for setting in NAMES}
    values |= {f"{setting}=": value for setting, value in arguments.items() if text(setting) is None}
    warnings = []
    for name, value in values.items():
        if not isinstance(value, str):
            continue
        if _COMMENT.search(value):
            warnings.append(
                f"{name} seems to end with a # comment, which counts as part of the value. Docker's and systemd's "
                "environment files keep such comments. Move the comment to its own line."
            )
        elif _UNEXPANDED.search(value):
            warnings.append(
                f"{name} seems to contain an unexpanded variable, such as $NAME, which coord takes literally. Set the "
                "final value, or let a shell expand it. Kubernetes expands only $(NAME), if NAME is defined earlier."
            )
    return warnings


def alone_by_accident(arguments: Mapping[str, object]) -> list[str]:
    """Return a warning for each sign that a process without endpoints, peers or seeds was meant to have them."""
    warnings = []
    for setting in (*LINKS, "config"):
        if name_of(setting) in os.environ and text(setting) is None:
            warnings += _alone(f"{name_of(setting)} is empty, so it counts as unset.", "Give it a value")
        if setting in arguments and not arguments[setting]:
            warnings += _alone(f"{setting}= is empty, so it counts as unset.", "Give it a value")
    misspelled = misspellings()
    for name in _unknown_variables():
        has_address = name.upper().startswith(PREFIX) and _ADDRESS_VALUE.search(variable(name) or "")
        if name not in misspelled and (has_address or names_address(name)):
            warnings += _alone(
                f"The environment variable {name} has no effect.",
                "Use COORD_ENDPOINTS for PostgreSQL, etcd or an existing group, or COORD_SEEDS to form a group",
            )
    return warnings


def names_address(name: str) -> bool:
    """Return whether `name` looks like a guess at the variable for the group's address."""
    return _ADDRESS_NAME.search(name.upper()) is not None


def overridden_endpoints(source: str) -> list[str]:
    """Return the warning for a variable or file whose data directory has replaced the application's endpoints."""
    return _alone(
        f"endpoints= has no effect, because {source} sets a data directory, which takes precedence.",
        "Remove that setting, or put the address in COORD_ENDPOINTS",
    )


def ignored_by_open() -> list[str]:
    """Return the warning for a `coord.open` without peers or seeds, if the variables describe other machines."""
    names = " and ".join(name_of(setting) for setting in LINKS if text(setting))
    return _alone(f"coord.open does not read {names}.", "Use coord.from_env instead") if names else []


def _alone(failure: str, remedy: str) -> list[str]:
    if BOOLEANS.get((text("single_machine") or "").lower()):
        return []
    return [f"{failure} {ALONE} {remedy}. If there is only one machine, set COORD_SINGLE_MACHINE=1."]


def _unknown_variables() -> list[str]:
    names = os.environ.keys() - set(map(name_of, NAMES))
    return sorted(name for name in names if variable(name) and not _INJECTED.search(name))
