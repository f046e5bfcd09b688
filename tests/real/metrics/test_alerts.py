"""Each condition fires its own alert once and no other alert, although every node is scraped through two targets."""

import re

import pytest

from coord.metrics import dashboard
from coord.metrics.alerts import ALERTS, render
from coord.metrics.families import FAMILIES
from real.metrics.series import (
    AT,
    HEALTHY,
    OVERWRITTEN,
    needs_promtool,
    of,
    promtool,
    returns,
    rising,
    scraped,
    steady,
    step,
)
from support.pages import read

MEMBERS = ("a", "b", "c")
NODES = (*MEMBERS, "client")
#: The series are too short for waits of an hour or a day.
RULES = render().replace("for: 1d", "for: 20m").replace("for: 1h", "for: 20m")


def all_of(metric, values, nodes=MEMBERS, **labels):
    return {of(metric, node, **labels): values for node in nodes}


def problem(kind):
    return all_of("coord_problem", steady(1), kind=kind)


def slow(metric, node):
    """Make half of the observations take more than 0.128 s."""
    return {of(f"{metric}_bucket", node, le=bound): rising(300) for bound in ("0.001", "0.128")}


def silent(*nodes):
    return {series: None for series in HEALTHY for node in nodes if f'node="{node}"' in series}


def job(failures, last_success, nodes=NODES):
    return all_of("coord_job_consecutive_failures", failures, nodes, name="report") | all_of(
        "coord_job_last_success_timestamp_seconds", last_success, nodes, name="report"
    )


def schedule(overdue, last_success=100, nodes=NODES):
    return all_of("coord_schedule_overdue_seconds", overdue, nodes, name="report") | all_of(
        "coord_schedule_last_success_timestamp_seconds", steady(last_success), nodes, name="report"
    )


def election(has_leader):
    return all_of("coord_election_has_leader", has_leader, name="scheduler") | {
        of("coord_election_is_leader", "b", name="scheduler"): has_leader
    }


def lock(held, waiters=None, usual=None):
    """Node a holds the lock and the client waits. Node c has completed 10 holds of `usual` seconds."""
    return {
        of("coord_named_lock_oldest_hold_seconds", "a", name="stock"): held,
        of("coord_named_lock_waiters", "client", name="stock"): waiters or steady(1),
        of("coord_named_lock_hold_seconds_sum", "c", name="stock"): steady(10 * (usual or 0)),
        of("coord_named_lock_hold_seconds_count", "c", name="stock"): steady(10 if usual else 0),
    }


def without(prefix, node=""):
    return {series: None for series in HEALTHY if series.startswith(prefix) and f'node="{node}' in series}


#: For each alert, the changes to the healthy series that fire it.
CASES = {
    "CoordProblem": problem("moved"),
    "CoordLabelOverwritten": {OVERWRITTEN: steady(1)},
    "CoordGroupsShareLabels": {of("coord_group_id", "client"): steady(8)},
    "CoordJobsFail": job(steady(2), steady(100)),
    "CoordScheduleOverdue": schedule(rising(60)),
    "CoordWorkUnserved": all_of("coord_unserved_work", steady(2), NODES),
    "CoordJobPaused": {of("coord_job_paused_seconds", "b", name="report"): steady(90_000)},
    "CoordElectionNoLeader": election(steady(0)),
    "CoordShardsUnowned": all_of("coord_shards_unowned", steady(4)),
    "CoordLockHeldTooLong": lock(rising(60), usual=1),
    "CoordNoLeader": all_of("coord_raft_has_leader", steady(0)),
    "CoordMetricsAbsent": silent(*NODES) | all_of("coord_up", step(1, None, 30), NODES),
    "CoordMemberNoLeader": {of("coord_raft_has_leader", "b"): steady(0)},
    "CoordTwoLeaders": {of("coord_raft_is_leader", "b"): steady(1)},
    "CoordInsufficientMembers": silent("b") | silent("c"),
    "CoordNoFailureTolerance": {of("coord_raft_failure_tolerance", "a"): steady(0)},
    "CoordVotersMissing": {of("coord_raft_voters", "a"): steady(2), of("coord_raft_learners", "a"): steady(1)},
    "CoordGroupStartedEmpty": all_of("coord_elastic_started_empty_timestamp_seconds", step(1, 2100, 35)),
    "CoordGroupRecovered": all_of("coord_elastic_recovered_timestamp_seconds", step(0, 2100, 35)),
    "CoordLeaderFlapping": {of("coord_raft_leader_changes_total", "b"): rising(1)},
    "CoordLoopStarved": slow("coord_loop_lag_seconds", "c"),
    "CoordLoopStalled": {of("coord_loop_last_turn_timestamp_seconds", "a"): steady(600)},
    "CoordFsyncSlow": slow("coord_wal_fsync_seconds", "b"),
    "CoordCommitSlow": slow("coord_raft_commit_seconds", "a"),
    "CoordPeerSlow": {of("coord_peer_round_trip_seconds", "a", peer="b"): steady(0.2)},
    # Only the leader's view counts.
    "CoordPeerUnreachable": {of("coord_peer_alive", node, peer="c"): steady(0) for node in "ab"},
    "CoordPeerLagging": {of("coord_peer_lag_entries", "a", peer="b"): steady(10_001)},
    "CoordWritesGivenUp": {of("coord_raft_proposals_total", "b", result="given_up"): rising(60)},
    "CoordApplyBehind": {of("coord_raft_applied_index", "b"): rising(500)},
    "CoordLocksLost": {of("coord_lock_losses_total", "b", reason="expired"): rising(1)},
    "CoordTransactionInDoubt": {of("coord_txn_in_doubt_seconds", "b"): steady(61)},
    "CoordHookErrors": {of("coord_hook_errors_total", "b"): rising(1)},
    "CoordDiskFull": {of("coord_wal_no_room", "b"): steady(1)},
    "CoordSnapshotStale": {of("coord_raft_log_entries", "b"): steady(100_001)},
    "CoordVersionSkew": {of("coord_protocol_newest_version", "b"): steady(2)},
    "CoordInsecure": {of("coord_insecure", "b"): steady(1)},
}

#: Further changes, and the only alert that fires, if any.
SCENARIOS = {
    "healthy group": ({}, None),
    "rebuilt members wait to be added to a recovered one": (
        {of("coord_raft_quorum_size", "a"): steady(1)} | all_of("coord_raft_voter", steady(0), "bc"),
        None,
    ),
    "brief problem": (all_of("coord_problem", step(0, 1, 37), kind="moved"), None),
    "problem of a node that keeps crashing": (
        {of("coord_problem", "a", kind="moved"): "1 stale " * 22},
        "CoordProblem",
    ),
    "stalled disk": (problem("disk"), "CoordProblem"),
    "full disk": (problem("disk") | CASES["CoordDiskFull"], "CoordDiskFull"),
    "followers are partitioned": (problem("link"), "CoordProblem"),
    "workers use another member": (problem("link") | CASES["CoordMemberNoLeader"], "CoordMemberNoLeader"),
    "member is refused": (problem("refused") | CASES["CoordMemberNoLeader"], "CoordMemberNoLeader"),
    "hook does not stop": (problem("failing"), "CoordProblem"),
    "event loop is blocked": (problem("blocked loop"), "CoordProblem"),
    "event loop is blocked after a job has failed once": (
        problem("blocked loop") | job(steady(1), steady(100)),
        "CoordProblem",
    ),
    "hook keeps raising": (problem("failing") | CASES["CoordHookErrors"], "CoordHookErrors"),
    "starved member has no slow disk": (
        slow("coord_loop_lag_seconds", "b") | slow("coord_wal_fsync_seconds", "b"),
        "CoordLoopStarved",
    ),
    "member with a full disk is not unreachable": (
        {of("coord_wal_no_room", "b"): steady(1), of("coord_peer_alive", "a", peer="b"): steady(0)},
        "CoordDiskFull",
    ),
    "workers outlive a stalled member": (silent("c") | {of("coord_up", "c"): step(1, 0, 30)}, "CoordLoopStalled"),
    "spare has no leader": (CASES["CoordMemberNoLeader"] | {of("coord_raft_role", "b", role="spare"): steady(1)}, None),
    "only spares are left": (
        CASES["CoordNoLeader"] | all_of("coord_raft_role", steady(1), role="spare"),
        "CoordNoLeader",
    ),
    "elastic group is scaled down": (all_of("coord_raft_voters", steady(2)), None),
    "member moves": ({of("coord_up", "c"): "1x38 0 0 1x5"}, None),
    "hook raises before the first scrape": ({of("coord_hook_errors_total", "b"): step(None, 1, 35)}, "CoordHookErrors"),
    "old hook error around a scrape gap": ({of("coord_hook_errors_total", "b"): "1x20 stale _x12 1x12"}, None),
    "client's writes time out": (
        {of("coord_raft_proposals_total", "client", result="given_up"): rising(9)},
        "CoordWritesGivenUp",
    ),
    "few writes time out": ({of("coord_raft_proposals_total", "b", result="given_up"): rising(4)}, None),
    "job failed once": (problem("failing") | job(steady(1), steady(100)), None),
    "many keys failed before a success": (
        problem("failing") | {of("coord_job_failing_keys", "a", name="report"): steady(3)},
        "CoordJobsFail",
    ),
    "two keys failed in a row": (
        CASES["CoordJobsFail"] | {of("coord_job_failing_keys", "a", name="report"): steady(0)},
        None,
    ),
    "failed keys succeeded, which a partitioned member cannot see": (
        {of("coord_job_failing_keys", "b", name="report"): steady(3)} | CASES["CoordMemberNoLeader"],
        "CoordMemberNoLeader",
    ),
    "job never succeeded": (job(steady(2), steady(0)), "CoordJobsFail"),
    "job crashes the only scraped process": (
        without("coord_job_") | job("3 stale " * 22, "0 stale " * 22, ["a"]),
        "CoordJobsFail",
    ),
    "job succeeded, and a client's record is stale": (
        job(steady(5), steady(100))
        | job(step(5, 0, 40), step(100, 2400, 40), MEMBERS)
        | {of("coord_jobs_total", "a", result="failed"): rising(1)},
        None,
    ),
    "job fails, and a client's record is stale": (job(steady(2), steady(200), MEMBERS), "CoordJobsFail"),
    "schedule is slightly late": (schedule(steady(540)), None),
    "schedule is between two long runs": (schedule("0x39 7200 0x4"), None),
    "schedule failed once and was given up": (
        schedule(rising(60)) | job(steady(1), steady(100)),
        "CoordScheduleOverdue",
    ),
    "schedule keeps failing": (schedule(rising(60)) | CASES["CoordJobsFail"], "CoordJobsFail"),
    "schedule without a Raft leader": (schedule(rising(60)) | CASES["CoordNoLeader"], "CoordNoLeader"),
    "schedule on a single host with a full disk": (
        schedule(rising(60))
        | CASES["CoordDiskFull"]
        | all_of("coord_raft_quorum_size", steady(1))
        | {of("coord_raft_failure_tolerance", "a"): steady(-1)},
        "CoordDiskFull",
    ),
    "election on a single host with a stalled disk": (
        CASES["CoordElectionNoLeader"]
        | all_of("coord_raft_quorum_size", steady(1))
        | {of("coord_raft_failure_tolerance", "a"): steady(-1)},
        "CoordElectionNoLeader",
    ),
    "schedule ran, and a client's copy is stale": (schedule(rising(60), 50, ["client"]), None),
    "schedule's run was interrupted, which a client cannot see": (
        schedule(rising(60), nodes=MEMBERS),
        "CoordScheduleOverdue",
    ),
    "schedule is running, which a partitioned member cannot see": (
        schedule(rising(60), nodes=["b"]) | CASES["CoordMemberNoLeader"],
        "CoordMemberNoLeader",
    ),
    "etcd schedule is overdue": (
        silent(*MEMBERS) | without("coord_election_") | schedule(rising(60), nodes=["client"]),
        "CoordScheduleOverdue",
    ),
    "worker that started during an outage reports only while it tries to connect": (
        silent(*NODES) | {of("coord_raft_has_leader", "a"): "0 stale " * 22},
        "CoordNoLeader",
    ),
    "two rolling restarts move the Raft leader six times": (
        all_of("coord_raft_leader_changes_total", "0x30 3x3 6x10")
        | all_of("coord_start_timestamp_seconds", "0x30 1850x3 2090x10"),
        None,
    ),
    "three new members move the Raft leader five times": (
        all_of("coord_raft_leader_changes_total", "_x31 0x3 5x10")
        | all_of("coord_start_timestamp_seconds", step(None, 1850, 31)),
        None,
    ),
    "Raft leader keeps changing after a rolling restart": (
        CASES["CoordLeaderFlapping"] | all_of("coord_start_timestamp_seconds", step(0, 1850, 31)),
        "CoordLeaderFlapping",
    ),
    "each Raft leader crashes": (
        CASES["CoordLeaderFlapping"] | all_of("coord_start_timestamp_seconds", rising(60)),
        "CoordLeaderFlapping",
    ),
    "all nodes restart": (silent(*NODES) | all_of("coord_up", step(1, None, 37), NODES), None),
    "election fails over": (election(step(1, 0, 38)), None),
    "election's leader is not scraped": (without("coord_election_is_leader", "b"), None),
    "election without a Raft leader": (election(steady(0)) | CASES["CoordNoLeader"], "CoordNoLeader"),
    "election whose only member is stalled": (
        silent(*MEMBERS) | {of("coord_up", "a"): steady(0)},
        "CoordLoopStalled",
    ),
    "etcd election has a leader": (
        silent(*MEMBERS) | {of("coord_election_is_leader", "client", name="scheduler"): steady(1)},
        None,
    ),
    "etcd election has no leader": (silent(*MEMBERS), "CoordElectionNoLeader"),
    "work is unserved during a deployment": (all_of("coord_unserved_work", step(0, 1, 37)), None),
    "only a client declares unserved work": ({of("coord_unserved_work", "client"): steady(1)}, "CoordWorkUnserved"),
    "unserved work without a Raft leader": (CASES["CoordWorkUnserved"] | CASES["CoordNoLeader"], "CoordNoLeader"),
    "a partitioned member sees no serving process": (
        {of("coord_unserved_work", "b"): steady(1)} | CASES["CoordMemberNoLeader"],
        "CoordMemberNoLeader",
    ),
    "items fail over": (all_of("coord_shards_unowned", step(0, 4, 39)), None),
    "items wait for a slow owner": (all_of("coord_shards_waiting", steady(1), NODES), None),
    "items without a Raft leader": (CASES["CoordShardsUnowned"] | CASES["CoordNoLeader"], "CoordNoLeader"),
    "items have owners, which a partitioned member cannot see": (
        {of("coord_shards_unowned", "b"): steady(4)} | CASES["CoordMemberNoLeader"],
        "CoordMemberNoLeader",
    ),
    "etcd worker waits for an item": (
        silent(*MEMBERS) | without("coord_election_") | {of("coord_shards_waiting", "client"): steady(1)},
        "CoordShardsUnowned",
    ),
    "lock without history": (lock(steady(301)), "CoordLockHeldTooLong"),
    "lock without summary series": (lock(steady(301)) | without("coord_named_lock_hold_"), "CoordLockHeldTooLong"),
    "lock held briefly": (lock(steady(299), usual=0.01), None),
    "lock held as long as usual": (lock(steady(1900), usual=200), None),
    "lock held longer than usual": (lock(steady(2100), usual=200), "CoordLockHeldTooLong"),
    "lock cannot be released without a Raft leader": (lock(rising(60)) | CASES["CoordNoLeader"], "CoordNoLeader"),
    "lock without waiters": (lock(rising(60), steady(0)), None),
    "lock whose waiters time out and retry": (lock(rising(60), "0 1 " * 22), "CoordLockHeldTooLong"),
}


#: All cases by name: the changed series, and the alerts that must fire.
EXPECTATIONS = {
    **{alert: (changed, [alert]) for alert, changed in CASES.items()},
    **{name: (changed, [alert] if alert else []) for name, (changed, alert) in SCENARIOS.items()},
    "partitioned member does not hide an election without a leader": (
        election(steady(0))
        | {
            of("coord_raft_has_leader", "c"): steady(0),
            of("coord_election_has_leader", "c", name="scheduler"): steady(1),
        },
        ["CoordElectionNoLeader", "CoordMemberNoLeader"],
    ),
}
#: The cases in which every series is constant or linear, so that the rules need not be evaluated every minute.
PERMANENT = [
    name for name, (changed, _) in EXPECTATIONS.items() if not any(" " in (values or "") for values in changed.values())
]


def check(directory, names, interval, label="group"):
    """Check that in each of these cases one instance of each expected alert fires, and nothing else.

    The cases share one run of promtool, in which each has its own `label`. Rules are evaluated every `interval`.
    """
    series, checks = {}, []
    for name in names:
        changed, alerts = EXPECTATIONS[name]
        assert changed.keys() <= {*HEALTHY, OVERWRITTEN}, changed.keys() - HEALTHY.keys()
        group = f'group="{name}"' if label == "group" else f'group="g",{label}="{name}"'
        series |= {key.replace('group="g"', group): values for key, values in (HEALTHY | changed).items()}
        firing = f'count by (alertname) (ALERTS{{alertstate="firing",{group}}})'
        checks.append(returns(firing, {f'{{alertname="{alert}"}}': 1 for alert in alerts}))
    checks.append(returns(f'ALERTS{{{label}=""}}', {}))
    promtool(directory, [(scraped(series, 2), {"promql_expr_test": checks})], RULES, interval)


@needs_promtool
@pytest.mark.parametrize("batch", range(4))
def test_permanent_conditions_fire_only_their_alerts(tmp_path, batch):
    check(tmp_path, PERMANENT[batch::4], "10m")


@needs_promtool
@pytest.mark.parametrize(
    "alert", [name if name == "CoordNoLeader" else pytest.param(name, marks=pytest.mark.slow) for name in CASES]
)
def test_alerts_keep_the_namespace_and_separate_groups_of_the_same_name(tmp_path, alert):
    check(tmp_path, ["healthy group", alert], "10m", "namespace")


@needs_promtool
def test_only_problems_without_another_alert_fire_the_general_alert(tmp_path):
    alerted = [
        "moved",
        "disk",
        "link",
        "refused",
        "failing",
        "writes",
        "member unstable",
        "clock",
        "kind of a later release",
    ]
    notices = ["member behind", "unknown", "delayed", "failed keys", "paused"]
    of_members = ["unreachable", "quorum", "member down"]
    of_work = ["unserved", "no candidate", "overdue", "lock wait"]
    series = {of("coord_problem", "a", kind=kind): steady(1) for kind in alerted + notices + of_members + of_work}
    firing = returns('count by (kind) (ALERTS{alertstate="firing"})', {f'{{kind="{kind}"}}': 1 for kind in alerted})
    promtool(tmp_path, [(scraped(series, 2), {"promql_expr_test": [firing]})], RULES, "10m")


@needs_promtool
def test_a_restart_into_an_outage_does_not_delay_the_alert(tmp_path):
    series = {
        of("coord_raft_has_leader", "old"): "1 stale",
        of("coord_raft_has_leader", "new"): "_ " + "0 0 0 0 0 stale " * 4,
    }
    firing = returns('count(ALERTS{alertstate="firing",alertname="CoordNoLeader"})', {"{}": 1}, "70s")
    promtool(tmp_path, [(series, {"interval": "5s", "promql_expr_test": [firing]})], RULES, "5s")


@needs_promtool
def test_a_crash_loop_fires_an_alert_but_restarts_and_missed_scrapes_do_not(tmp_path):
    def gap(scrapes):
        return "stale " * scrapes

    def steady_for(scrapes):
        return "1 " * scrapes

    # One scrape every 10 s. Each case has the scrapes that follow five healthy minutes, and whether the alert fires.
    cases = {
        "crash loop": ((gap(9) + "1 ") * 12, True),
        "slow crash loop": ((gap(27) + "1 1 1 ") * 4, True),
        "restart": (gap(29) + steady_for(91), False),
        "deployment and rollback": (gap(12) + steady_for(6) + gap(12) + steady_for(90), False),
        "recycled workers": ("stale stale 1 1 1 " * 24, False),
    }
    scenarios = []
    for scrapes, fires in cases.values():
        series = {of("coord_up", "a"): steady_for(30) + scrapes + steady_for(20)}
        fired = 'count(max_over_time(ALERTS{alertstate="firing"}[25m]))'
        checks = [returns(fired, {"{}": 1} if fires else {}, "25m"), returns("ALERTS", {}, "28m")]
        scenarios.append((series, {"interval": "10s", "promql_expr_test": checks}))
    cron = {of("coord_up", "a"): (steady_for(6) + gap(24)) * 5}
    scenarios.append((cron, {"interval": "10s", "promql_expr_test": [returns(fired, {}, "25m")]}))
    rules = render(tuple(alert for alert in ALERTS if alert.name == "CoordMetricsAbsent"))
    promtool(tmp_path, scenarios, rules, "10s")


@needs_promtool
def test_an_election_whose_leaders_are_killed_before_a_scrape_has_no_leader(tmp_path):
    def candidates(values):
        """Return the series of ten minutes in which a new process starts every 30 s."""
        metric = "coord_election_is_leader"
        return {of(metric, f"web-{number}", name="e"): "_ " * 3 * number + values for number in range(20)}

    member = {of("coord_raft_has_leader", "a"): "1x60", of("coord_election_has_leader", "a", name="e"): "1x60"}
    old_standby = {of("coord_election_is_leader", "a", name="e"): "0x60"}
    cases = [
        (candidates("0 0 stale"), True),
        (candidates("0 1 1 stale"), False),  # recycled workers
        (candidates("0 0 stale") | old_standby, False),  # the leader is not scraped
        (candidates("0 0 stale") | {of("coord_raft_is_leader", "a"): "1x60"}, False),  # a member knows the leader
    ]
    scenarios = []
    for series, fires in cases:
        fired = returns('count(max_over_time(ALERTS{alertstate="firing"}[10m]))', {"{}": 1} if fires else {}, "10m")
        scenarios.append((member | series, {"interval": "10s", "promql_expr_test": [fired]}))
    rules = render(tuple(alert for alert in ALERTS if alert.name == "CoordElectionNoLeader"))
    promtool(tmp_path, scenarios, rules, "10s")


@needs_promtool
def test_changing_conditions_fire_only_their_alerts(tmp_path):
    check(tmp_path, [name for name in EXPECTATIONS if name not in PERMANENT], "1m")


@pytest.mark.slow
@needs_promtool
@pytest.mark.parametrize("name", PERMANENT)
def test_a_permanent_condition_evaluated_every_minute(tmp_path, name):
    check(tmp_path, [name], "1m")


@needs_promtool
def test_alerts_name_the_job_election_or_lock(tmp_path):
    summaries = {
        "CoordJobsFail": ("report", "Job report of group g keeps failing."),
        "CoordScheduleOverdue": ("sweep", "Schedule sweep of group g is overdue by 40m 0s."),
        "CoordElectionNoLeader": ("scheduler", "Election scheduler of group g has no leader."),
        "CoordLockHeldTooLong": (
            "stock",
            "Lock stock of group g has been held for 40m 0s, and other callers are waiting.",
        ),
    }
    series, checks = dict(HEALTHY), []
    for alert in (alert for alert in ALERTS if alert.name in summaries):
        name, summary = summaries[alert.name]
        series |= {key.replace('"report"', f'"{name}"'): values for key, values in CASES[alert.name].items()}
        expected = {
            "exp_labels": {"group": "g", "name": name, "severity": alert.severity},
            "exp_annotations": {"summary": summary, "description": alert.advice},
        }
        checks.append({"alertname": alert.name, "eval_time": AT, "exp_alerts": [expected]})
    promtool(tmp_path, [(scraped(series, 2), {"alert_rule_test": checks})], render())


@needs_promtool
def test_a_hook_error_gives_one_alert_that_names_its_election(tmp_path):
    series = HEALTHY | CASES["CoordHookErrors"] | {of("coord_election_hook_errors_total", "b", name="mail"): rising(1)}
    firing = returns('count by (name) (ALERTS{alertname="CoordHookErrors"})', {'{name="mail"}': 1})
    promtool(tmp_path, [(scraped(series, 2), {"promql_expr_test": [firing]})], RULES, "10m")


def test_faster_scales_all_durations():
    rules = render(faster=60)
    for scaled in ("for: 10000ms", "[5000ms]", "offset 10000ms", "oldest_hold_seconds) > 5 "):
        assert scaled in rules
    assert not re.search(r"\d[smhd]\b", rules)


def test_rules_panels_and_test_series_use_only_existing_metrics():
    suffixes = {"gauge": [""], "counter": ["_total"], "summary": ["_sum", "_count"], "histogram": ["_bucket"]}
    existing = {name + suffix for name, family in FAMILIES.items() for suffix in suffixes[family.type]}
    used = set(
        re.findall(r"coord_\w+", " ".join([*(alert.expression for alert in ALERTS), dashboard.render(), *HEALTHY]))
    )
    assert used - existing == set()


def test_every_alert_has_a_case_and_a_unique_name():
    assert sorted(alert.name for alert in ALERTS) == sorted(CASES)


def test_every_alert_is_documented():
    rows = [tuple(line.split(" | ")[:3]) for line in read("alerts").splitlines() if line.startswith("| `Coord")]
    assert rows == [(f"| `{alert.name}`", alert.wait, alert.severity) for alert in ALERTS]
