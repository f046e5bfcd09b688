"""Words the advice to raise an option, with a value that COORD_OPTIONS accepts."""

from dataclasses import replace
from typing import Any

from coord.errors import ConfigurationError
from coord.options import Options


def how_to_raise(name: str, current: float, goal: str = "To raise the limit") -> str:
    """Return a sentence that advises twice the `current` value, or names the option's range if that is too much.

    The value has no unit, because the previous release must still accept the variable after a rollback.
    """
    change: dict[str, Any] = {name: 2 * current}
    try:
        replace(Options(), **change)
    except ConfigurationError:
        return f"See docs/reference/options.md for the values of {name} that COORD_OPTIONS accepts."
    return f"{goal}, set {name}={2 * current:.15g} in COORD_OPTIONS on every machine, and restart the application."
