"""The names of the `COORD_*` environment variables, and the readers for those that do not describe a deployment.

`coord._backends.settings` reads the others.
"""

import os
from collections.abc import Mapping

from coord._text.strings import variable
from coord.errors import ConfigurationError

PREFIX = "COORD_"
#: The settings of a member, by type. Each has a variable, a flag of `coord node` and a key in the TOML file.
TEXTS = (
    *("name", "bind", "advertise", "seeds", "on_majority_lost", "data_dir"),
    *("group", "key", "allowed", "metrics", "control"),
)
SWITCHES = ("insecure", "join", "leave_on_stop")
COUNTS = ("expect", "voters")
#: The variables that `from_env` reads once.
DEPLOYMENT = (*TEXTS, *SWITCHES, *COUNTS, "peers", "options", "config", "endpoints", "secret", "mode")
#: Every variable that coord reads, without the prefix and in lower case.
NAMES = (*DEPLOYMENT, "serve", "single_machine", "real_group")
BOOLEANS = dict.fromkeys(("1", "true", "yes", "on"), True) | dict.fromkeys(("0", "false", "no", "off"), False)


def name_of(setting: str) -> str:
    """Return the name of the variable for a setting, such as COORD_DATA_DIR for "data_dir"."""
    return PREFIX + setting.upper()


def text(setting: str, environment: Mapping[str, str] = os.environ) -> str | None:
    """Return the value of a setting's variable without surrounding quotes, or None if it is unset or empty."""
    return variable(name_of(setting), environment)


def switch(setting: str, environment: Mapping[str, str] = os.environ) -> bool | None:
    """Return the value of a boolean variable, or None if it is not set. Raises ConfigurationError if it is invalid."""
    if (value := text(setting, environment)) is None:
        return None
    if value.lower() not in BOOLEANS:
        raise ConfigurationError(f"{name_of(setting)} must be true or false, got {value!r}")
    return BOOLEANS[value.lower()]


def is_on(setting: str) -> bool:
    """Return whether a boolean variable is true. An invalid value counts as false."""
    return BOOLEANS.get((text(setting) or "").lower(), False)


def is_single_machine() -> bool:
    """Return whether COORD_SINGLE_MACHINE is true. Only `from_env` rejects an invalid value."""
    return is_on("single_machine")


def count(setting: str, environment: Mapping[str, str] = os.environ) -> int | None:
    """Return the value of an integer variable, or None if it is not set. Raises ConfigurationError if it is invalid."""
    if (value := text(setting, environment)) is None:
        return None
    try:
        return int(value)
    except ValueError:
        raise ConfigurationError(f"{name_of(setting)} must be an integer, got {value!r}") from None


def serve_setting(default: bool | None = None) -> bool | None:
    """Return the value of COORD_SERVE, which is None for "auto". Return `default` if the variable is not set.

    Raises ConfigurationError if the value is invalid.
    """
    if (value := text("serve")) is None:
        return default
    if value.lower() not in (*BOOLEANS, "auto"):
        raise ConfigurationError(f"COORD_SERVE={value!r} is invalid. Set it to 1, 0 or auto.")
    return BOOLEANS.get(value.lower())
