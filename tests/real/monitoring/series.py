"""Three quarters of an hour of a healthy group of three, as promtool writes series, and what becomes of some of them.

What must not live here: which alerts follow.
"""

from __future__ import annotations

import json
from collections.abc import Mapping

from coord.metrics.alerts import ALERTS, render

MINUTES = 45
#: When it is looked: after any alert's window and wait.
AT = "40m"


def steady(value: float) -> str:
    return f"{float(value):g}+0x{MINUTES}"


def rising(each_minute: float) -> str:
    return f"0+{each_minute}x{MINUTES}"


def _member(name: str) -> dict[str, str]:
    leads = name == "a"
    own = f'group="g",node="{name}"'
    found = {
        f"coord_raft_has_leader{{{own}}}": steady(1),
        f"coord_raft_is_leader{{{own}}}": steady(leads),
        f"coord_raft_voter{{{own}}}": steady(1),
        f"coord_raft_quorum_size{{{own}}}": steady(2),
        f"coord_raft_election_timeout_seconds{{{own}}}": steady(1.5),
        f"coord_raft_snapshot_threshold_entries{{{own}}}": steady(10_000),
        f"coord_raft_log_entries{{{own}}}": steady(15_000),
        f"coord_raft_leader_changes_total{{{own}}}": steady(1),
        f"coord_raft_commit_index{{{own}}}": rising(600),
        f"coord_raft_applied_index{{{own}}}": rising(600),
        f'coord_raft_proposals_total{{{own},result="answered"}}': rising(600),
        f'coord_raft_proposals_total{{{own},result="given_up"}}': rising(0),
        f'coord_lock_losses_total{{{own},reason="expired"}}': steady(0),
        f'coord_lock_losses_total{{{own},reason="stopped"}}': rising(1),
        f'coord_jobs_total{{{own},result="failed"}}': steady(0),
        f"coord_txn_in_doubt_seconds{{{own}}}": steady(0),
        f"coord_hook_errors_total{{{own}}}": steady(0),
        f"coord_wal_no_room{{{own}}}": steady(0),
        f"coord_insecure{{{own}}}": steady(0),
        f"coord_protocol_newest_version{{{own}}}": steady(1),
        f"coord_loop_last_turn_timestamp_seconds{{{own}}}": rising(60),
    }
    for metric in ("coord_loop_lag_seconds", "coord_wal_fsync_seconds", "coord_raft_commit_seconds"):
        for bound in ("0.001", "0.128", "1.024", "+Inf"):
            found[f'{metric}_bucket{{{own},le="{bound}"}}'] = rising(600)
    if leads:
        found[f"coord_raft_failure_tolerance{{{own}}}"] = steady(1)
    for peer in {"a", "b", "c"} - {name}:
        found[f'coord_peer_alive{{{own},peer="{peer}"}}'] = steady(1)
        found[f'coord_peer_lag_entries{{{own},peer="{peer}"}}'] = steady(3)
        if leads:
            found[f'coord_peer_round_trip_seconds{{{own},peer="{peer}"}}'] = steady(0.001)
    return found


HEALTHY = _member("a") | _member("b") | _member("c")


def unit_test(rules: str, changed: Mapping[str, str | None], fires: Mapping[str, int]) -> str:
    """A test for promtool: with these series changed, or gone, so many of each of these alerts fire, and no other."""
    assert changed.keys() <= HEALTHY.keys(), changed.keys() - HEALTHY.keys()
    series = {name: changed.get(name, values) for name, values in HEALTHY.items()}
    return json.dumps(
        {
            "rule_files": [rules],
            "evaluation_interval": "1m",
            "tests": [
                {
                    "interval": "1m",
                    "input_series": [{"series": name, "values": values} for name, values in series.items() if values],
                    # Counted, so that labels and texts need not be written twice.
                    "promql_expr_test": [
                        {
                            "expr": f'count(ALERTS{{alertname="{alert.name}",alertstate="firing"}})',
                            "eval_time": AT,
                            "exp_samples": [{"labels": "{}", "value": fires[alert.name]}]
                            if alert.name in fires
                            else [],
                        }
                        for alert in ALERTS
                    ],
                }
            ],
        }
    )


def rules() -> str:
    # An hour or a day would take long to tell.
    return render().replace("for: 1d", "for: 20m").replace("for: 1h", "for: 20m")
