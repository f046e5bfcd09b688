"""The liveness checks: what the workers' status files must show after a fault has healed, while the load continues."""

from statistics import median
from typing import Any

from real.campaigns.deployed.workload import ACTIVITIES, STEADY, STEADY_SECONDS

#: The status of the worker in each slot; empty while a new worker starts.
Statuses = dict[str, dict[str, Any]]

#: How many steady writes most workers may complete while another worker completes none: those of 10 seconds.
LEAD_MAX = round(10 / STEADY_SECONDS)


def _has_succeeded(status: dict[str, Any], activity: str, since: float) -> bool:
    return bool(status.get("succeeded", {}).get(activity, 0.0) > since)


def stalled(statuses: Statuses, since: float) -> list[str]:
    """List the activities that have not completed a call that started after `since`."""
    return [
        f"{activity} in {slot}"
        for slot, status in statuses.items()
        for activity in ACTIVITIES
        if not _has_succeeded(status, activity, since)
    ]


def require_prompt_writes(before: Statuses, statuses: Statuses, since: float) -> None:
    """Raise AssertionError if a worker cannot write although most others have done so for a long time.

    The bound counts the others' writes and not seconds, so a slow machine does not exceed it.
    """
    lead = median(status["steady writes"] - before[slot]["steady writes"] for slot, status in statuses.items())
    stuck = [slot for slot, status in statuses.items() if not _has_succeeded(status, STEADY, since)]
    assert not stuck or lead <= LEAD_MAX, f"{stuck} completed no write while most workers completed {lead:g} each"


def watches_behind(statuses: Statuses, revision: int) -> list[str]:
    """List the watches that have not reached `revision`."""
    return [f"watch in {slot}" for slot, status in statuses.items() if status.get("watched", 0) < revision]


def attached_elsewhere(statuses: Statuses, members: str) -> list[str]:
    """List the workers that are not attached to their host's member. Other members would hide that it is down."""
    return [
        f"{slot} is attached to {status.get('home')}"
        for slot, status in statuses.items()
        if slot[0] in members and status.get("home") != slot[0]
    ]


def lacking(statuses: Statuses, field: str) -> list[str]:
    """List the workers that have not reported `field`."""
    return [f"{slot} has not reported {field!r}" for slot, status in statuses.items() if field not in status]
