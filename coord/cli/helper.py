"""The entry point of the helper process, kept for workers that still run an older release after an in-place upgrade.

This module is not a `coord` subcommand.
Those workers start this module by name, talk to it over stdin and stdout, and have no other way to run the member with
`mode="process"` or gevent. Workers with protocol 1 run it with `python -m`; those with protocol 2 call `main()`.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

from coord._backends.helper_main import WorkerSender, serve
from coord._backends.metric_readers import MemberReader
from coord._client.counters import Durations

#: The counters known to protocol 1 and protocol 2 workers. Both kinds of worker fail on an unknown name.
_COUNTERS_1 = frozenset(
    """elections leader_changes step_downs frames_sent frames_unsent frames_received frames_dropped transport_dropped
    clients_shed insecure proposals_answered proposals_given_up entries_applied persists bytes_written snapshots_taken
    snapshots_installed snapshots_failed disk_full turns loop_lag_max loop_lag fsync commit busy sessions_expired
    lock_wait lock_hold locks_lost hook_errors figures round_trips""".split()  # noqa: SIM905
)
_COUNTERS_2 = _COUNTERS_1 | {"jobs", "transactions", "registers"}
#: The fields of `Counters` that those workers know by another name.
_FIELDS = {"turns": "iterations", "figures": "metric_values"}


def main(known: frozenset[str] = _COUNTERS_2) -> int:
    """Run the member for the parent process, and return the exit status. `known` lists the counters to report."""

    def report_known(reader: MemberReader) -> tuple[dict[str, Any], dict[str, Any]]:
        counters = reader.current_counters()
        return asdict(reader.status()), {name: _encoded(getattr(counters, _FIELDS.get(name, name))) for name in known}

    # Redirect stdout to stderr, so that printed output cannot corrupt the message stream.
    sender = WorkerSender(os.dup(1))
    os.dup2(2, 1)
    sender.send("loaded")
    return serve(0, sender, report_known)


def _encoded(value: object) -> object:
    if isinstance(value, Durations):
        return value.buckets, value.total
    return dict(value) if isinstance(value, Mapping) else value


if __name__ == "__main__":
    sys.exit(main(_COUNTERS_1))
