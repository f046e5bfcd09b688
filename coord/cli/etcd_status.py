"""`coord status` for a group in etcd. It connects as a client."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from coord._backends.settings import Settings
from coord._features.dashboard.problems import status_fields
from coord.cli.elections import election_lines
from coord.cli.output import printable
from coord.cli.problems import PROBLEM_SECONDS, problem_lines
from coord.cli.remote import start_client
from coord.errors import Unavailable
from coord.health import overview_of

_FIELDS = "group", "backend", "revision"


def summaries(settings: Settings) -> Generator[dict[str, Any] | Exception, None, None]:
    """Yield the current summary, or the reason why there is none. Raises the errors of `Client.start`."""
    client = start_client(settings, None)
    try:
        while True:
            report = overview_of(client.health(), PROBLEM_SECONDS)
            if report["problem"]:
                yield Unavailable(report["problem"])
            else:
                yield {field: report[field] for field in _FIELDS} | status_fields(report)
    finally:
        client.stop()


def lines(summary: dict[str, Any]) -> list[str]:
    return [
        *problem_lines(summary),
        printable(f"group {summary['group']}  in etcd  revision {summary['revision']}"),
        *election_lines(summary),
    ]
