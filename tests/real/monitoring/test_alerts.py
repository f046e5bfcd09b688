"""Each alert fires when it should, and no other with it, by Prometheus's own tool."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from coord.metrics.alerts import ALERTS, render
from monitoring.series import HEALTHY, rising, rules, steady, unit_test
from pages import read

PROMTOOL = shutil.which("promtool")
needs_promtool = pytest.mark.skipif(PROMTOOL is None, reason="needs promtool, of Debian's package prometheus")


def of(metric: str, node: str, more: str = "") -> str:
    return f'{metric}{{group="g",node="{node}"{more}}}'


def all_of(metric: str, value: str, more: str = "") -> dict[str, str | None]:
    return {of(metric, node, more): value for node in "abc"}


def slow(metric: str, node: str) -> dict[str, str | None]:
    """Half of all take more than 0.128 s."""
    return {
        of(f"{metric}_bucket", node, f',le="{bound}"'): rising(600 if bound > "1" else 300)
        for bound in ("0.001", "0.128", "1.024")
    }


def silent(node: str) -> dict[str, str | None]:
    """It is scraped no more."""
    return {series: None for series in HEALTHY if f'node="{node}"' in series}


#: What has to be so for each; and how many series of which alerts fire then, if it is not just one of its own.
CASES: dict[str, tuple[dict[str, str | None], dict[str, int]]] = {
    "CoordNoLeader": (all_of("coord_raft_has_leader", steady(0)), {}),
    "CoordMemberNoLeader": ({of("coord_raft_has_leader", "b"): steady(0)}, {}),
    "CoordTwoLeaders": ({of("coord_raft_is_leader", "b"): steady(1)}, {}),
    "CoordInsufficientMembers": (silent("b") | silent("c"), {}),
    "CoordNoFailureTolerance": ({of("coord_raft_failure_tolerance", "a"): steady(0)}, {}),
    "CoordLeaderFlapping": ({of("coord_raft_leader_changes_total", "b"): rising(1)}, {}),
    "CoordLoopStarved": (slow("coord_loop_lag_seconds", "c"), {}),
    "CoordLoopStalled": ({of("coord_loop_last_turn_timestamp_seconds", "a"): steady(600)}, {}),
    "CoordFsyncSlow": (slow("coord_wal_fsync_seconds", "b"), {}),
    "CoordCommitSlow": (slow("coord_raft_commit_seconds", "a"), {}),
    "CoordPeerSlow": ({of("coord_peer_round_trip_seconds", "a", ',peer="b"'): steady(0.2)}, {}),
    # Only what its leader says counts.
    "CoordPeerUnreachable": (
        {of("coord_peer_alive", node, ',peer="c"'): steady(0) for node in "ab"},
        {},
    ),
    "CoordPeerLagging": ({of("coord_peer_lag_entries", "a", ',peer="b"'): steady(10_001)}, {}),
    "CoordWritesGivenUp": ({of("coord_raft_proposals_total", "b", ',result="given_up"'): rising(60)}, {}),
    "CoordApplyBehind": ({of("coord_raft_applied_index", "b"): rising(500)}, {}),
    "CoordLocksLost": ({of("coord_lock_losses_total", "b", ',reason="expired"'): rising(1)}, {}),
    "CoordJobsFail": ({of("coord_jobs_total", "b", ',result="failed"'): rising(1)}, {}),
    "CoordTransactionInDoubt": ({of("coord_txn_in_doubt_seconds", "b"): steady(61)}, {}),
    "CoordHookErrors": ({of("coord_hook_errors_total", "b"): rising(1)}, {}),
    "CoordDiskFull": ({of("coord_wal_no_room", "b"): steady(1)}, {}),
    "CoordSnapshotStale": ({of("coord_raft_log_entries", "b"): steady(100_001)}, {}),
    "CoordVersionSkew": ({of("coord_protocol_newest_version", "b"): steady(2)}, {}),
    "CoordInsecure": (all_of("coord_insecure", steady(1)), {"CoordInsecure": 3}),
}


def check(folder: Path, changed: Mapping[str, str | None], fires: dict[str, int]) -> None:
    (folder / "rules.yml").write_text(rules())
    (folder / "test.yml").write_text(unit_test("rules.yml", changed, fires))
    assert PROMTOOL is not None
    done = subprocess.run(
        [PROMTOOL, "test", "rules", "test.yml"], cwd=folder, capture_output=True, text=True, check=False, timeout=60
    )
    assert done.returncode == 0, done.stdout + done.stderr


@needs_promtool
def test_a_healthy_group_is_left_alone(tmp_path: Path) -> None:
    check(tmp_path, {}, {})


@needs_promtool
@pytest.mark.parametrize("name", CASES)
def test_it_fires_and_no_other(tmp_path: Path, name: str) -> None:
    changed, fires = CASES[name]
    check(tmp_path, changed, fires or {name: 1})


@needs_promtool
def test_a_starved_member_is_not_said_to_have_a_slow_disk(tmp_path: Path) -> None:
    check(tmp_path, slow("coord_loop_lag_seconds", "b") | slow("coord_wal_fsync_seconds", "b"), {"CoordLoopStarved": 1})


@needs_promtool
def test_a_member_without_room_is_not_said_to_be_out_of_reach(tmp_path: Path) -> None:
    changed = {of("coord_wal_no_room", "b"): steady(1), of("coord_peer_alive", "a", ',peer="b"'): steady(0)}
    check(tmp_path, changed, {"CoordDiskFull": 1})


def test_all_times_are_shortened_alike() -> None:
    pairs = zip(render().splitlines(), render(faster=60).splitlines(), strict=True)
    changed = {line.strip(): short.strip() for line, short in pairs if line != short}
    assert changed["for: 10m"] == "for: 10000ms"
    assert not [line for line in changed.values() if re.search(r"\d[smhd]\b", line)]
    windows = [line for line in changed if line.startswith("expr")]
    assert len(windows) == sum("[" in alert.expression for alert in ALERTS) > 0


def test_each_has_a_case_and_its_own_name() -> None:
    assert [alert.name for alert in ALERTS] == list(CASES)


def test_each_is_told_in_the_docs() -> None:
    rows = [tuple(line.split(" | ")[:2]) for line in read("monitoring").splitlines() if line.startswith("| `Coord")]
    assert rows == [(f"| `{alert.name}`", alert.wait) for alert in ALERTS]


@needs_promtool
def test_the_file_is_one_of_rules(tmp_path: Path) -> None:
    (tmp_path / "rules.yml").write_text(render())
    assert PROMTOOL is not None
    done = subprocess.run([PROMTOOL, "check", "rules", str(tmp_path / "rules.yml")], capture_output=True, text=True)
    assert f"{len(ALERTS)} rules found" in done.stdout, done.stdout + done.stderr
