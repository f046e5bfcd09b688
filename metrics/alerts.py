"""Alert rules for Prometheus: when an operator should look at a group, and at what.

Where possible, limits follow from what the members report (their quorum, their election timeout). No rule names a
Prometheus job, because each installation has its own job names. `tests/real/monitoring` makes each alert fire, and no
other with it.
What must not live here: what the metrics are (`coord.metrics.collector`).
"""

from __future__ import annotations

import json
import re
from typing import NamedTuple

CRITICAL, WARNING = "critical", "warning"


class Alert(NamedTuple):
    name: str
    severity: str
    #: How long the expression must be true before the alert fires, as Prometheus writes it.
    wait: str
    expression: str
    #: What is wrong, with the labels of the series in it.
    summary: str
    #: What to do.
    advice: str


_OF_NODE = "by (group, node, le)"


def _slow(metric: str, limit: str) -> str:
    return f"histogram_quantile(0.99, sum {_OF_NODE} (rate({metric}_bucket[5m]))) > {limit}"


#: The application keeps the interpreter busy, so the member notices everything late, even that its disk has answered.
_STARVED = _slow("coord_loop_lag_seconds", "on (group, node) 0.25 * coord_raft_election_timeout_seconds")
#: Members with a full disk, labelled as peers of their leader. They report themselves why it hears nothing from them.
_FULL_PEERS = 'label_replace(coord_wal_no_room == 1, "peer", "$1", "node", "(.*)")'

_GROUP = "Group {{ $labels.group }}"
_MEMBER = "Member {{ $labels.node }} of group {{ $labels.group }}"
_PEER = "Member {{ $labels.peer }} of group {{ $labels.group }}"

ALERTS = (
    Alert(
        "CoordNoLeader",
        CRITICAL,
        "1m",
        "max by (group) (coord_raft_has_leader) == 0",
        f"{_GROUP} has no leader: nothing can be written or locked.",
        "See whether a majority of its members runs, and whether they reach each other.",
    ),
    Alert(
        "CoordMemberNoLeader",
        WARNING,
        "2m",
        "coord_raft_has_leader == 0 and on (group) max by (group) (coord_raft_has_leader) == 1",
        f"{_MEMBER} knows no leader, though others do.",
        "See its log for why it is refused, and whether the others reach it.",
    ),
    Alert(
        "CoordTwoLeaders",
        CRITICAL,
        "1m",
        "sum by (group) (coord_raft_is_leader) > 1",
        f"{_GROUP} has several members that lead: one of them cut off, or several groups of one name.",
        "Compare their terms, and what coord status says of their cluster ids.",
    ),
    Alert(
        "CoordInsufficientMembers",
        CRITICAL,
        "3m",
        "count by (group) (coord_raft_voter == 1) < max by (group) (coord_raft_quorum_size)",
        f"{_GROUP} shows fewer voters than it needs to decide anything.",
        "Start the members that are down.",
    ),
    Alert(
        "CoordNoFailureTolerance",
        WARNING,
        "10m",
        "max by (group) (coord_raft_failure_tolerance) < 1 and on (group) max by (group) (coord_raft_quorum_size) > 1",
        f"{_GROUP} stands still as soon as one more member fails.",
        "Start the members that are down, or replace them: coord member replace.",
    ),
    Alert(
        "CoordLeaderFlapping",
        WARNING,
        "0m",
        "max by (group) (increase(coord_raft_leader_changes_total[15m])) >= 4",
        f"{_GROUP} changes its leader again and again.",
        "coord_loop_lag_seconds and coord_wal_fsync_seconds tell whose host or disk is too busy.",
    ),
    Alert(
        "CoordLoopStarved",
        WARNING,
        "5m",
        _STARVED,
        f"{_MEMBER} is late by a quarter of the election timeout: its host keeps the interpreter busy.",
        "Give the member a process of its own, with mode='process'.",
    ),
    Alert(
        "CoordLoopStalled",
        CRITICAL,
        "1m",
        "time() - coord_loop_last_turn_timestamp_seconds > 90",
        f"{_MEMBER} has done nothing for more than 90 seconds, though its process answers.",
        "Its host may be stuck in C code: see the stacks of its threads, then start the process anew.",
    ),
    Alert(
        "CoordFsyncSlow",
        WARNING,
        "10m",
        f"{_slow('coord_wal_fsync_seconds', '0.5')} unless on (group, node) {_STARVED}",
        f"{_MEMBER}: one write in a hundred takes the disk more than 0.5 s.",
        "See who else writes to that disk, or move data_dir to a better one.",
    ),
    Alert(
        "CoordCommitSlow",
        WARNING,
        "10m",
        _slow("coord_raft_commit_seconds", "0.25"),
        f"{_MEMBER} leads, and one write in a hundred takes it more than 0.25 s.",
        "coord_peer_round_trip_seconds and coord_wal_fsync_seconds tell whether network or disks are slow.",
    ),
    Alert(
        "CoordPeerSlow",
        WARNING,
        "10m",
        "coord_peer_round_trip_seconds > 0.15",
        f"{_PEER} takes its leader more than 0.15 s for an answer.",
        "See the network between them, and the load of its host.",
    ),
    Alert(
        "CoordPeerUnreachable",
        WARNING,
        "5m",
        f"coord_peer_alive == 0 and on (group, node) coord_raft_is_leader == 1 unless on (group, peer) {_FULL_PEERS}",
        f"{_PEER} has not been heard of by its leader.",
        "Start it, or see why it is not reached; if it is gone for good: coord member replace.",
    ),
    Alert(
        "CoordPeerLagging",
        WARNING,
        "10m",
        "coord_peer_lag_entries > on (group, node) group_left () coord_raft_snapshot_threshold_entries",
        f"{_PEER} lacks more entries than a snapshot covers.",
        "See its disk and its host: it does not keep up.",
    ),
    Alert(
        "CoordWritesGivenUp",
        WARNING,
        "5m",
        'rate(coord_raft_proposals_total{result="given_up"}[5m]) > on (group, node) 0.01 * sum by (group, node) '
        "(rate(coord_raft_proposals_total[5m]))",
        f"{_MEMBER}: more than one write in a hundred has no answer in time.",
        "See whether the group has a leader and how long it takes for a write; else raise default_timeout.",
    ),
    Alert(
        "CoordApplyBehind",
        WARNING,
        "5m",
        "coord_raft_commit_index - coord_raft_applied_index > 1000",
        f"{_MEMBER} does not keep up with what is committed: what is read there is old.",
        "Its host is too busy; give the member a process of its own, with mode='process'.",
    ),
    Alert(
        "CoordLocksLost",
        WARNING,
        "0m",
        'sum by (group, node) (increase(coord_lock_losses_total{reason!~"closed|stopped"}[10m])) > 0',
        f"{_MEMBER} has lost locks or leaderships that it had not released.",
        "Unless tokens are compared, work under them may have overlapped. See what kept it from the group.",
    ),
    Alert(
        "CoordJobsFail",
        WARNING,
        "0m",
        'sum by (group) (increase(coord_jobs_total{result="failed"}[1h])) > 3',
        f"{_GROUP} has a job, to be done once in each period, that has failed several times in an hour.",
        "`coord once ls` names it, with the exception that it raised last.",
    ),
    Alert(
        "CoordTransactionInDoubt",
        CRITICAL,
        "2m",
        "max by (group) (coord_txn_in_doubt_seconds) > 60",
        f"{_GROUP} has a transaction that nobody finishes: its rows, keys and locks stay held.",
        "`coord txn ls` names the database that it waits for; run a worker that registers it.",
    ),
    Alert(
        "CoordHookErrors",
        WARNING,
        "0m",
        "increase(coord_hook_errors_total[10m]) > 0",
        f"{_MEMBER}: a function called by an election has raised.",
        "See the log of coord.api.election.",
    ),
    Alert(
        "CoordDiskFull",
        CRITICAL,
        "1m",
        "coord_wal_no_room == 1",
        f"{_MEMBER} has no room on its disk: it acknowledges nothing.",
        "Free some; it goes on by itself.",
    ),
    Alert(
        "CoordSnapshotStale",
        WARNING,
        "15m",
        "coord_raft_log_entries > on (group, node) 10 * coord_raft_snapshot_threshold_entries",
        f"{_MEMBER} takes no snapshots: its log grows, and a start takes ever longer.",
        "See the log of coord.member.snapshots for what fails.",
    ),
    Alert(
        "CoordVersionSkew",
        WARNING,
        "1d",
        "min by (group) (coord_protocol_newest_version) < max by (group) (coord_protocol_newest_version)",
        f"{_GROUP} runs different releases for a day.",
        "Bring the members to the same one: docs/upgrade.md.",
    ),
    Alert(
        "CoordInsecure",
        WARNING,
        "1h",
        "coord_insecure == 1",
        f"{_MEMBER} lets everybody in who can connect.",
        "Use keys: docs/security.md.",
    ),
)


_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86_400}
_DURATION = re.compile(rf"(\d+)([{''.join(_SECONDS)}])")
#: What a range of time looks like in an expression.
_WINDOW = re.compile(rf"\[{_DURATION.pattern}\]")


def render(alerts: tuple[Alert, ...] = ALERTS, *, faster: int = 1) -> str:
    """The rules as a file for Prometheus. faster: divides all durations, so that alerts come sooner; limits stay."""

    def shortened(duration: re.Match[str]) -> str:
        number, unit = duration.groups()
        return number + unit if faster == 1 else f"{int(number) * _SECONDS[unit] * 1000 // faster}ms"

    lines = ["# Alerts of coord. Made by: coord monitoring rules", "groups:", "  - name: coord", "    rules:"]
    for alert in alerts:
        expression = _WINDOW.sub(lambda window: f"[{shortened(window)}]", alert.expression)
        # JSON is also valid YAML.
        lines += [
            f"      - alert: {alert.name}",
            f"        expr: {json.dumps(expression)}",
            f"        for: {_DURATION.sub(shortened, alert.wait)}",
            "        labels:",
            f"          severity: {alert.severity}",
            "        annotations:",
            f"          summary: {json.dumps(alert.summary)}",
            f"          description: {json.dumps(alert.advice)}",
        ]
    return "\n".join(lines) + "\n"
