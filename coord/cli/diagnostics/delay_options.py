"""Computes the options with which a group works despite slow disks, CPUs or links."""

import math
from dataclasses import replace

from coord.errors import ConfigurationError
from coord.options import Options


def options_for_delay(options: Options, delay: float) -> str:
    """Return the changes to `options` for members that respond after `delay` seconds, as a value of COORD_OPTIONS.

    Return "" if no valid options allow for that delay.
    """
    shortest = math.ceil(100 * delay) / 10
    # The same delay must neither depose a leader, nor expire a session, nor time out an ordinary write.
    needed = {"disk_stall_timeout": shortest, "session_ttl": math.ceil(4 * shortest + 2), "default_timeout": shortest}
    raised = {name: value for name, value in needed.items() if value > getattr(options, name)}
    try:
        replace(options, election_timeout=(shortest, 2 * shortest), **raised)  # type: ignore[arg-type]
    except ConfigurationError:
        return ""
    others = (f"{name}={value:g}" for name, value in raised.items())
    return " ".join([f"election_timeout=[{shortest:g},{2 * shortest:g}]", *others])
