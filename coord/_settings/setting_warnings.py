"""Finds settings that are accepted, but were probably not meant. Most of them give each machine its own locks.

A `Mistake` prevents the start of a machine that is alone. The other findings are warnings, because a deployment may
already keep its data under such a setting. No message quotes a value, which may contain a password.
"""

import difflib
import os
import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from coord._logs.logs import blocking_logger
from coord._settings.paths import expand_path
from coord._settings.variables import NAMES, PREFIX, name_of, text
from coord._text.strings import variable

#: The settings that connect a process to other machines.
LINKS = ("endpoints", "peers", "seeds")
#: A file of settings may contain any of the links.
LINKS_AND_FILE = (*LINKS, "config")
ALONE = "That leaves this machine in a group of its own, which shares no locks, leaders or jobs with other machines."
LOAD_EARLIER = (
    "Load the variables, for example with load_dotenv(), above the call of from_env(), in the module that makes that "
    "call."
)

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


class Mistake(NamedTuple):
    """A setting that was meant to lead this process to its group, and does not. Both fields are whole sentences."""

    failure: str
    remedy: str


def describe(mistakes: list[Mistake], new_directory: str = "") -> str:
    """Return the message for mistakes that leave this machine alone, or that create a group in `new_directory`."""
    failures, remedies = (" ".join(dict.fromkeys(sentences)) for sentences in zip(*mistakes, strict=True))
    if new_directory:
        return (
            f"{failures} That would create a group in {new_directory!r}, which shares no locks, leaders or jobs with "
            f"the one in the intended directory. {remedies}"
        )
    return f"{failures} {ALONE} {remedies} If there is only one machine, set COORD_SINGLE_MACHINE=1."


def log(warnings: Iterable[str]) -> None:
    for warning in warnings:
        blocking_logger("coord.host").warning("%s", warning)  # `Log` would start a thread


def misspellings() -> list[str]:
    """Return a warning for each variable that coord ignores, but whose name resembles that of an unset variable."""
    return [
        f"The environment variable {name} has no effect. Did you mean {name_of(setting)}?"
        for name in _unknown_variables()
        if (setting := _resembled_setting(name))
    ]


def _resembled_setting(name: str) -> str | None:
    if not name.upper().startswith(PREFIX):
        return None
    similar = difflib.get_close_matches(name[len(PREFIX) :].lower(), NAMES, 1, _SIMILAR)
    return next((setting for setting in similar if text(setting) is None), None)


def unprocessed_values(arguments: Mapping[str, object]) -> list[str]:
    """Return a warning for each variable or argument with syntax that only a shell would have processed."""
    values: dict[str, object] = {name_of(setting): text(setting) for setting in NAMES}
    values |= {f"{setting}=": value for setting, value in arguments.items() if text(setting) is None}
    return [found for name, value in values.items() if isinstance(value, str) and (found := shell_syntax(name, value))]


def shell_syntax(name: str, value: str) -> str:
    """Return a message about `name` if `value` has a comment or an unexpanded variable, and otherwise ""."""
    if _COMMENT.search(value):
        return (
            f"{name} seems to end with a # comment, which counts as part of the value. Docker's and systemd's "
            "environment files keep such comments. Move the comment to its own line."
        )
    if _UNEXPANDED.search(value):
        return (
            f"{name} seems to contain an unexpanded variable, such as $NAME, which coord takes literally. Set the "
            "final value, or let a shell expand it. Kubernetes expands only $(NAME), if NAME is defined earlier."
        )
    return ""


def alone_by_accident(arguments: Mapping[str, object]) -> list[Mistake]:
    """Return each sign that a process without endpoints, peers or seeds was meant to have them."""
    empty = [name_of(setting) for setting in LINKS_AND_FILE if name_of(setting) in os.environ and not text(setting)]
    empty += [f"{setting}=" for setting in LINKS if setting in arguments and not arguments[setting]]
    mistakes = [Mistake(f"{name} is empty, so it counts as unset.", f"Give {name} a value.") for name in empty]
    # The application may read a variable of its own, such as COORD_NODE, and pass its value.
    passed = {str(arguments[setting]) for setting in ("data_dir", "group", "name") if setting in arguments}
    for name in _unknown_variables():
        failure = f"The environment variable {name} has no effect."
        has_address = name.upper().startswith(PREFIX) and _ADDRESS_VALUE.search(variable(name) or "")
        if setting := _resembled_setting(name):
            if setting in LINKS_AND_FILE:
                mistakes.append(Mistake(failure, f"Rename {name} to {name_of(setting)}."))
        elif has_address or (names_address(name) and variable(name) not in passed):
            remedy = (
                "Use COORD_ENDPOINTS for PostgreSQL, etcd or an existing group, or COORD_SEEDS to form a group. If "
                f"{name} has another purpose, remove or rename it."
            )
            mistakes.append(Mistake(failure, remedy))
    return mistakes


def ignored_directories(directory: str) -> list[Mistake]:
    """Return each sign that COORD_DATA_DIR, which counted as unset, was meant to replace the real path `directory`."""
    name, mistakes = name_of("data_dir"), []

    def differs(path: str | None) -> bool:
        return os.path.realpath(expand_path(path or directory)) != directory

    if name in os.environ and not text("data_dir"):
        mistakes.append(Mistake(f"{name} is empty, so it counts as unset.", f"Give {name} a value, or remove it."))
    elif differs(text("data_dir")):
        mistakes.append(set_too_late(name))
    return mistakes + [
        Mistake(f"The environment variable {other} has no effect.", f"Rename {other} to {name}, or remove it.")
        for other in _unknown_variables()
        if _resembled_setting(other) == "data_dir" and differs(variable(other))
    ]


def set_too_late(names: str) -> Mistake:
    return Mistake(f"from_env() had already read the environment when the application set {names}.", LOAD_EARLIER)


def names_address(name: str) -> bool:
    """Return whether `name` looks like a guess at the variable for the group's address."""
    return _ADDRESS_NAME.search(name.upper()) is not None


def overridden_endpoints(source: str) -> Mistake:
    """Describe a variable or file whose data directory has replaced the application's endpoints."""
    return Mistake(
        f"endpoints= has no effect, because {source} sets a data directory, which takes precedence.",
        "Remove that setting, or put the address in COORD_ENDPOINTS. The directory's data stays behind, unless you "
        "first run `coord move`.",
    )


def ignored_by_open() -> list[Mistake]:
    """Return the mistake of a `coord.open` without peers or seeds, if the variables describe other machines."""
    names = " and ".join(name_of(setting) for setting in LINKS if text(setting))
    return [Mistake(f"coord.open does not read {names}.", "Use coord.from_env instead.")] if names else []


def _unknown_variables() -> list[str]:
    names = os.environ.keys() - set(map(name_of, NAMES))
    return sorted(name for name in names if variable(name) and not _INJECTED.search(name))
