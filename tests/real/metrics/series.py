"""45 minutes of a healthy group with three members and a client, in promtool's notation, and a runner for promtool."""

import json
import os
import shutil
import subprocess

import pytest

from support.waiting import LONG_WAIT

needs_promtool = pytest.mark.skipif(
    not shutil.which("promtool"), reason="needs promtool, of Debian's package prometheus"
)

MINUTES = 45
#: The evaluation time, which is later than every alert's window and `for`.
AT = "40m"


def steady(value: float) -> str:
    return f"{float(value):g}+0x{MINUTES}"


def rising(each_minute: float) -> str:
    return f"0+{each_minute}x{MINUTES}"


def step(before, after, minute):
    """Return a series that changes its value at `minute`. None means absent."""
    values = [before] * minute + [after if after is not None else "stale"] + [after] * (MINUTES - minute)
    return " ".join("_" if value is None else str(value) for value in values)


def of(metric, node, **labels):
    pairs = {"group": "g", "node": node, **labels}
    return (
        metric + "{" + ",".join(f"{key}={json.dumps(value, ensure_ascii=False)}" for key, value in pairs.items()) + "}"
    )


def _application(node):
    """Return the series that both members and clients show. Node b leads the election."""
    found = {
        of("coord_up", node): steady(1),
        of("coord_group_id", node): steady(7),
        of("coord_raft_proposals_total", node, result="answered"): rising(600),
        of("coord_raft_proposals_total", node, result="given_up"): rising(0),
        of("coord_lock_losses_total", node, reason="expired"): steady(0),
        of("coord_lock_losses_total", node, reason="stopped"): rising(1),
        of("coord_jobs_total", node, result="failed"): steady(0),
        of("coord_hook_errors_total", node): steady(0),
        of("coord_unserved_work", node): steady(0),
        of("coord_job_runs_total", node, name="report", result="succeeded"): steady(0),
        of("coord_job_runs_total", node, name="report", result="failed"): steady(0),
        of("coord_job_last_success_timestamp_seconds", node, name="report"): steady(100),
        of("coord_job_consecutive_failures", node, name="report"): steady(0),
        of("coord_job_failing_keys", node, name="report"): None,  # only a job with lock_per_key has it
        of("coord_job_paused_seconds", node, name="report"): steady(3600),
        of("coord_schedule_overdue_seconds", node, name="report"): steady(0),
        of("coord_schedule_next_due_timestamp_seconds", node, name="report"): steady(9000),
        of("coord_schedule_last_success_timestamp_seconds", node, name="report"): steady(100),
        of("coord_election_is_leader", node, name="scheduler"): steady(node == "b"),
        of("coord_shards_owned", node): steady(4),
        of("coord_shards_waiting", node): steady(0),
        of("coord_named_lock_waiters", node, name="stock"): steady(0),
        of("coord_named_lock_oldest_hold_seconds", node, name="stock"): steady(0),
        of("coord_named_lock_hold_seconds_sum", node, name="stock"): steady(0),
        of("coord_named_lock_hold_seconds_count", node, name="stock"): steady(0),
    }
    own_role = {"a": "leader", "client": "client"}.get(node, "follower")
    for role in ("leader", "follower", "spare", "client"):
        found[of("coord_raft_role", node, role=role)] = steady(role == own_role)
    return found


def _member(name: str) -> dict[str, str]:
    leads = name == "a"
    own = f'group="g",node="{name}"'
    found = _application(name) | {
        of("coord_election_has_leader", name, name="scheduler"): steady(1),
        **{of("coord_problem", name, kind=kind): steady(0) for kind in ("moved", "disk", "link", "refused", "failing")},
        of("coord_problem", name, kind="blocked loop"): steady(0),
        of("coord_problem", name, kind="paused"): steady(1),
        of("coord_shards_items", name): steady(16),
        of("coord_shards_unowned", name): steady(0),
        f"coord_raft_has_leader{{{own}}}": steady(1),
        f"coord_raft_is_leader{{{own}}}": steady(leads),
        f"coord_raft_voter{{{own}}}": steady(1),
        f"coord_raft_voters{{{own}}}": steady(3),
        f"coord_raft_learners{{{own}}}": steady(0),
        f"coord_elastic_voters_wanted{{{own}}}": steady(3),
        f"coord_elastic_started_empty_timestamp_seconds{{{own}}}": steady(1),
        f"coord_elastic_recovered_timestamp_seconds{{{own}}}": steady(0),
        f"coord_raft_quorum_size{{{own}}}": steady(2),
        f"coord_raft_election_timeout_seconds{{{own}}}": steady(1.5),
        f"coord_raft_snapshot_threshold_entries{{{own}}}": steady(10_000),
        f"coord_raft_log_entries{{{own}}}": steady(15_000),
        f"coord_raft_leader_changes_total{{{own}}}": steady(1),
        f"coord_start_timestamp_seconds{{{own}}}": steady(0),
        f"coord_raft_commit_index{{{own}}}": rising(600),
        f"coord_raft_applied_index{{{own}}}": rising(600),
        f"coord_txn_in_doubt_seconds{{{own}}}": steady(0),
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


HEALTHY = _member("a") | _member("b") | _member("c") | _application("client")
#: A series that exists only if a target has its own label `node`.
OVERWRITTEN = of("coord_up", "machine", exported_node="a")


def scraped(series, targets):
    """Return `series` as Prometheus stores them if it scrapes each node through that many targets."""
    return {
        f'{name[:-1]},job="job{target}",instance="host:{target}"}}': values
        for name, values in series.items()
        for target in range(targets)
    }


def promtool(directory, scenarios, rules="groups: []", evaluation_interval="1m"):
    """Run promtool's unit tests. Each scenario is a pair: the series, and promtool's keys for what is expected."""
    tests = [
        {
            "interval": "1m",
            "input_series": [{"series": name, "values": values} for name, values in series.items() if values],
            **expected,
        }
        for series, expected in scenarios
    ]
    (directory / "rules.yml").write_text(rules)
    (directory / "test.yml").write_text(
        json.dumps({"rule_files": ["rules.yml"], "evaluation_interval": evaluation_interval, "tests": tests})
    )
    # With Go's defaults, garbage collection takes 40 % of promtool's CPU time.
    environment = {**os.environ, "GOGC": "400", "GOMAXPROCS": "1"}
    done = subprocess.run(
        ["promtool", "test", "rules", "test.yml"],
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        timeout=LONG_WAIT,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def returns(expression, samples, at=AT):
    """Return promtool's check that `expression` has exactly these values, by labels."""
    expected = [{"labels": labels, "value": value} for labels, value in samples.items()]
    return {"expr": expression, "eval_time": at, "exp_samples": expected}
