"""Chooses a new group's epoch, which is the prefix of its fencing tokens.

For an elastic group, this module also chooses how long to delay the first lock grant.
"""

from __future__ import annotations

import time

from coord._consensus.machine import commands
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.state_machine import Machine
from coord._platform.logs import Log

_log = Log("coord.host")

#: Epochs count minutes since 2025-01-01, so a group that lost all its data gets a higher epoch when it bootstraps
#: again.
_EPOCH_ORIGIN = 1_735_689_600
#: The epoch of the last volatile group that this process bootstrapped.
_last_epoch = 0
#: Seconds by which the clocks of two groups may differ while the later group still gets the higher epoch.
CLOCK_SKEW = 10.0
#: The longest wait, in seconds, for the minute of an epoch to end. Only a wrong clock leaves an epoch further ahead.
_AHEAD_MAX = 180.0


def initial_epoch(volatile: bool = False) -> int:
    """Return the epoch for a new group, which is the number of minutes since the start of 2025.

    A `volatile` member keeps no record of earlier groups, so its epoch is also made higher than that of every volatile
    group that this process has bootstrapped."""
    global _last_epoch
    now = time.time()
    if now < _EPOCH_ORIGIN:
        _log.warning(
            "The system date is %s, which is too early. Fencing tokens may reset and be rejected whenever a member "
            "without a data_dir starts. Correct the clock before starting, or set data_dir.",
            time.strftime("%Y-%m-%d", time.gmtime(now)),
        )
    epoch = epoch_at(now)
    if volatile:
        epoch = _last_epoch = max(epoch, _last_epoch + 1)
    return epoch


def gate_command(machine: Machine, now: float, session_ttl: float, *, recovered: bool = False) -> bytes:
    """Return the command that initializes a new or recovered elastic group.

    The command sets the group's epoch and delays its first lock grant.

    `now` is Unix time. The group waits until the leases of its predecessor have ended, and until the epoch's minute has
    been over for `CLOCK_SKEW`, so that any group that starts after a grant has a higher epoch.

    Raises ValueError if no higher epoch is left, which only a wrong clock can cause.
    """
    epoch = max(epoch_at(now), machine.epoch + 1)
    if epoch > commands.EPOCH_MAX:
        raise ValueError(f"Epoch {epoch} exceeds the maximum of {commands.EPOCH_MAX}. Check this machine's clock.")
    ahead = _EPOCH_ORIGIN + 60 * (epoch + 1) - now
    if ahead > _AHEAD_MAX:
        _log.warning(
            "Epoch %d is %.0f s ahead of this machine's clock. If the group restarts without its data before the clock "
            "catches up, its fencing tokens will decrease. Check the clocks of all machines.",
            *(epoch, ahead),
        )
    seconds = max(min(ahead, _AHEAD_MAX) + CLOCK_SKEW, session_ttl)
    # A session may exceed the limit if it predates the limit, or if a rollout is changing `session_ttl`.
    ttls = (session.ttl for session in machine.sessions.values() if recovered)
    wait = max(int(seconds * NANOSECONDS), machine.locks.gate.ttl_max, *ttls)
    return commands.close_gate(epoch, wait, max(0, int(now)), recovered)


def epoch_at(now: float) -> int:
    """Return the epoch of the minute that contains the Unix time `now`."""
    return max(1, int(now - _EPOCH_ORIGIN) // 60)
