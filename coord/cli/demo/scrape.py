"""Fetches the metrics that `coord demo` shows."""

from contextlib import closing
from http.client import HTTPConnection, HTTPException

_SHOWN = ("coord_election_is_leader", "coord_election_leader_changes_total", "coord_lock_hold_seconds_count")
_TIMEOUT_SECONDS = 5.0


def scrape(address: str) -> list[str]:
    """Return a line for each of the shown metrics, or no lines if the worker at `address` has not served them all."""
    try:
        # Unlike urllib, http.client uses no proxy from the environment.
        with closing(HTTPConnection(address, timeout=_TIMEOUT_SECONDS)) as connection:
            connection.request("GET", "/metrics")
            page = connection.getresponse().read().decode()
    except OSError, HTTPException:
        return []
    lines = {line.partition("{")[0]: line for line in page.splitlines()}
    return [lines[name] for name in _SHOWN] if lines.keys() >= set(_SHOWN) else []
