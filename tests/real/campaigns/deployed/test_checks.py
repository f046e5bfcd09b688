"""The campaign's checks reject doctored histories and statuses, and a run that covered too little is not clean."""

import random
from collections import Counter
from typing import Any

import pytest

from real.campaigns.deployed import checks, progress
from real.campaigns.deployed.campaign import CHECKED_PER_FAULT, Injected, Summary, schedule
from real.campaigns.deployed.injection import FAULTS
from real.campaigns.deployed.workload import ACTIVITIES, STEADY
from real.campaigns.faults.record import OK, REFUSED, UNKNOWN, Call, Event, Recorded, Watched


def call(process: str, op: str, at: float, asked: dict[str, Any], outcome: str = OK, **answer: Any) -> Call:
    return Call(process, f"{process} client", op, at, asked, outcome, at + 0.1, answer)


# -- The config map

VALUES = {1: "first", 2: "second", 3: "third"}


def read(op: str, at: float, revision: int, **asked: float) -> Call:
    return call("b/1", op, at, {"key": "k", **asked}, value=VALUES.get(revision), revision=revision)


def check_config(*reads: Call, watched: tuple[int, ...] = (1, 2, 3), final: int = 3) -> dict[str, int]:
    """Check these reads of a key that another process wrote at the times 1, 2 and 3."""
    writes = [call("a/1", "put", at, {"key": "k", "value": value}, revision=at) for at, value in VALUES.items()]
    watch = Watched("b/1 watch", 1, [Event("k", VALUES[revision], revision, 4.0) for revision in watched])
    return checks.check_config(Recorded([*writes, *reads], [watch]), [{"k": [VALUES[final], final]}])


def test_a_correct_history_passes_every_check() -> None:
    checked = check_config(read("look", 4, 1), read("look", 5, 2, as_of=2.5), read("read", 6, 3, is_default=True))
    assert all(checked.values()), checked


@pytest.mark.parametrize(
    ("reads", "message"),
    [
        ([read("read", 4, 2)], "found k at 2 after 3"),
        ([read("look", 4, 3), read("look", 5, 2)], "found k at 2 after 3"),
        ([read("look", 4, 1, as_of=2.5)], "older than its bound"),
        ([read("look", 4, 0, as_of=1.5)], "older than its bound"),
    ],
    ids=["stale linearizable read", "read goes backwards", "value too old", "absence too old"],
)
def test_wrong_reads_are_found(reads: list[Call], message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        check_config(*reads)


def test_a_gap_in_a_watch_is_found() -> None:
    with pytest.raises(AssertionError, match="never delivered"):
        check_config(watched=(1, 3))


def test_a_lost_write_is_found() -> None:
    with pytest.raises(AssertionError, match="ends at 2"):
        check_config(final=2)


# -- Locks


def check_locks(*later: tuple[str, float, str], next_token: int = 8) -> dict[str, int]:
    """Check a lock that is granted with token 7 at time 1, and to another process at time 5. `later` lists the first
    holder's other calls."""
    calls = [call("a/1", "acquire", 1, {"key": "lock"}, token=7)]
    calls += [call("a/1", op, at, {"key": "lock", "token": 7}, outcome) for op, at, outcome in later]
    return checks.check_locks(Recorded([*calls, call("b/1", "acquire", 5, {"key": "lock"}, token=next_token)]))


@pytest.mark.parametrize(
    "later",
    [[], [("held", 2, OK), ("release", 3, OK)], [("held", 2, OK), ("held", 6, REFUSED), ("release", 7, UNKNOWN)]],
    ids=["killed", "released", "lost"],
)
def test_a_lock_may_pass_on(later: list[tuple[str, float, str]]) -> None:
    assert check_locks(*later) == {"lock holds": 2, "holds from a cache": 0}


@pytest.mark.parametrize("op", ["held", "release"])
def test_two_holders_are_found(op: str) -> None:
    with pytest.raises(AssertionError, match="not linearizable"):
        check_locks((op, 6, OK))


@pytest.mark.parametrize("token", [6, 7])
def test_a_token_that_does_not_rise_is_found(token: int) -> None:
    with pytest.raises(AssertionError, match="not linearizable"):
        check_locks(next_token=token)


# -- Progress


def status(at: float, writes: int = 0) -> dict[str, Any]:
    return {"succeeded": dict.fromkeys(ACTIVITIES, at), "steady writes": writes, "watched": 5, "home": "a"}


def test_a_worker_without_progress_is_listed() -> None:
    statuses = {"a1": status(11), "b1": status(11), "x1": status(11)}
    assert not progress.stalled(statuses, since=10)
    assert not progress.watches_behind(statuses, 5)
    statuses["b1"]["succeeded"][STEADY] = 9
    statuses["x1"]["watched"] = 4
    assert progress.stalled(statuses, since=10) == [f"{STEADY} in b1"]
    assert progress.watches_behind(statuses, 5) == ["watch in x1"]
    assert progress.attached_elsewhere(statuses, "abc") == ["b1 is attached to a"]
    assert len(progress.stalled({"a1": {}}, since=10)) == len(ACTIVITIES)


def test_a_stall_is_measured_by_the_writes_of_other_workers() -> None:
    before = dict.fromkeys(("a1", "b1", "c1"), status(9, 100))

    def after(writes: int) -> progress.Statuses:
        return {**before, "a1": status(99, 100 + writes), "b1": status(99, 100 + writes)}

    progress.require_prompt_writes(before, after(progress.LEAD_MAX), since=10)
    with pytest.raises(AssertionError, match=r"\['c1'\] completed no write"):
        progress.require_prompt_writes(before, after(progress.LEAD_MAX + 1), since=10)


# -- Coverage


def test_a_run_that_covered_too_little_is_not_clean() -> None:
    injected, enough = [Injected(fault, 1, 0.0) for fault in FAULTS], CHECKED_PER_FAULT * len(FAULTS)
    Summary(injected, {"writes": enough}, Counter()).require_coverage(FAULTS)
    with pytest.raises(AssertionError, match="too few operations"):
        Summary(injected, {"writes": enough, "lock holds": enough - 1}, Counter()).require_coverage(FAULTS)
    injected[0].evidence = 0
    with pytest.raises(AssertionError, match=f"never had an effect: .*{FAULTS[0].name}"):
        Summary(injected, {"writes": enough}, Counter()).require_coverage(FAULTS)


def test_a_fault_without_effect_is_repeated_a_few_times() -> None:
    injected: list[Injected] = []
    for fault in schedule(FAULTS, injected, until=0.0, rng=random.Random(1)):
        injected.append(Injected(fault, int(fault != FAULTS[0]), 0.0))
    assert Counter(one.fault for one in injected) == {**dict.fromkeys(FAULTS, 1), FAULTS[0]: 5}
