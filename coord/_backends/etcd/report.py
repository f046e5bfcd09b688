"""Builds the status report of a group in etcd, from one scan of its locks. It lists no sessions, shards or keys."""

import re
from dataclasses import replace
from typing import Any

from coord._backends.etcd import kv
from coord._backends.etcd.view import EtcdView
from coord._reporting.facts import report_fields
from coord._reporting.state_report import lock_facts
from coord.errors import AuthenticationError, OutcomeUnknown, Unavailable


def etcd_report(view: EtcdView, seconds: float) -> dict[str, Any]:
    """Return the report. Raises Unavailable if etcd does not respond within `seconds`."""
    with view.reading(seconds) as deadline:
        answer = view.probe(deadline)
        write_error = _write_error(view, deadline)
        now, locks = view.all_locks(deadline)
    revision = kv.revision_of(answer)
    return {
        **report_fields(replace(lock_facts(locks, now), write_error=write_error)),
        "role": "client",
        "leader": None,
        "quorum_ok": True,
        "applied_index": revision,
        "commit_index": revision,
        "revision": revision,
        "members": [],
    }


def _write_error(view: EtcdView, deadline: float) -> str | None:
    """Describe the cluster's alarms, each of which blocks writes. Return None if the server does not reveal them."""
    try:
        # Unlike a request for the list of alarms, this request appends nothing to etcd's log.
        status = view.gateway.send("maintenance/status", {}, deadline)
    except AuthenticationError, OutcomeUnknown, Unavailable:
        return None
    alarms = sorted(set(re.findall(r"alarm:\s*(\w+)", " ".join(status.get("errors", ())))))
    return f"etcd has raised the alarm {' and '.join(alarms)}" if alarms else ""
