"""Builds the status report of a group in etcd, from one scan of its locks. It lists no sessions, shards or keys."""

from __future__ import annotations

from typing import Any

from coord._backends.etcd import kv
from coord._backends.etcd.view import EtcdView
from coord._reporting.facts import report_fields
from coord._reporting.state_report import lock_facts


def etcd_report(view: EtcdView, seconds: float) -> dict[str, Any]:
    """Return the report. Raises Unavailable if etcd does not respond within `seconds`."""
    with view.reading(seconds) as deadline:
        answer, (now, locks) = view.probe(deadline), view.all_locks(deadline)
    revision = kv.revision_of(answer)
    return {
        **report_fields(lock_facts(locks, now)),
        "role": "client",
        "leader": None,
        "quorum_ok": True,
        "applied_index": revision,
        "commit_index": revision,
        "revision": revision,
        "members": [],
    }
