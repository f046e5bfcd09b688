"""The checker of the lock campaigns accepts a correct scenario, and rejects each kind of violation."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from coord._consensus.machine import commands
from coord._consensus.raft.batch import COMMANDS, NOOP, encode_entry, make_batch
from coord._platform.clock import clock
from real.campaigns.locks import checker
from real.campaigns.locks.checker import File, Written
from real.campaigns.locks.harness import Fault
from real.campaigns.locks.record import Held, Records, read_records
from real.campaigns.locks.truth import Grant, Truth, replay


@dataclass(slots=True)
class Scenario:
    truth: Truth
    file: File
    records: Records
    faults: list[Fault]

    def check(self) -> dict[str, int]:
        return checker.check_all(self.truth, self.file, self.records, self.faults)


def held(process: str, number: int, token: int, asked: float, granted: float, **more: Any) -> Held:
    return Held(process, "contender 0", (number, 1), token, asked, granted, **more)


@pytest.fixture
def scenario() -> Scenario:
    """Four holds of one lock, in the order `a`, `b`, `c`, `a`.

    `a` writes and releases. `b` is granted the lock at index 20 and paused from 3.0 s to 6.0 s, so its write is
    refused. `c` waits from index 12 and is granted the lock at 40. `a` queues again before `c` releases.
    """
    grants = [
        Grant((1, 1), "a", 110, granted=10, gone=20),
        Grant((2, 1), "b", 120, granted=20, gone=35, asked=11),
        Grant((3, 1), "c", 140, granted=40, gone=50, asked=12),
        Grant((1, 2), "a", 150, granted=50, gone=51, asked=45),
    ]
    holds = [
        held("a/1", 1, 110, 0.5, 1.0, looks=[(1.1, True), (1.9, True)], write="written", counter=1, released=2.0,
             release="ok", end=2.1),
        held("b/1", 2, 120, 1.1, 2.1, looks=[(2.2, True), (6.1, False)], write="stale", counter=2, newest=140, told=6.2,
             lost=6.25,
             released=6.3, release="NotHeld", end=6.4),
        held("c/1", 3, 140, 1.2, 5.6, looks=[(5.7, True)], write="written", counter=2, released=7.0, release="ok",
             end=7.1),
        Held("a/1", "contender 0", (1, 2), 150, 6.5, 7.2, [(7.3, True)], "written", 3, released=7.4, release="ok"),
    ]  # fmt: skip
    applied = [(10, 1.0), (11, 1.2), (12, 1.3), (20, 2.05), (35, 5.0), (40, 5.5), (45, 6.6), (50, 7.05), (51, 7.5)]
    records = Records({hold.request: hold for hold in holds}, applied={"a/1": applied})
    file = File(
        [Written(110, "a contender 0", 1), Written(140, "c contender 0", 2), Written(150, "a contender 0", 3)], 3
    )
    return Scenario(Truth(grants, "", 1, 51), file, records, [Fault("stop holder", "b", 3.0, 6.0, 120, True)])


def test_a_correct_scenario_is_accepted(scenario: Scenario) -> None:
    checked = scenario.check()
    assert checked == {"holds": 4, "writes": 3, "refusals": 1, "records": 4, "looks": 5, "stopped": 1}


def change(scenario: Scenario, number: int, **values: Any) -> None:
    hold = list(scenario.records.holds.values())[number]
    for name, value in values.items():
        setattr(hold, name, value)


def forget_last(file: File) -> None:
    file.writes.pop()
    file.counter -= 1


def look_late(scenario: Scenario) -> None:
    """Let `b` see a valid hold after its pause, and remove the times at which the other grants were applied."""
    change(scenario, 1, looks=[(6.1, True)])
    scenario.records.applied.clear()


#: Each violation: a function that injects it, and a pattern for the checker's message.
MUTANTS: dict[str, tuple[Callable[[Scenario], Any], str]] = {
    "two hold at once": (lambda scenario: setattr(scenario.truth, "most", 2), "2 contenders held the lock at once"),
    "one is granted before the other is gone": (lambda s: setattr(s.truth.grants[1], "gone", 41), "overlaps"),
    "one is never gone": (lambda s: setattr(s.truth.grants[3], "gone", 0), "is still held"),
    "a token that goes down": (lambda s: setattr(s.truth.grants[2], "token", 115), "tokens do not rise"),
    "a stale write in the file": (
        lambda s: s.file.writes.append(Written(120, "b contender 0", 4)),
        "write 4 has token 120 after 150",
    ),
    "a lost change of the counter": (lambda s: setattr(s.file.writes[1], "counter", 1), "an update was lost"),
    "a counter that nobody wrote": (lambda s: setattr(s.file, "counter", 4), "the counter is 4 after 3"),
    "a write by somebody else": (lambda s: setattr(s.file.writes[1], "contender", "b contender 0"), "was not made by"),
    "a write without a hold": (
        lambda s: s.file.writes.append(Written(160, "b contender 0", 4)),
        "nobody was granted",
    ),
    "a write that is gone": (lambda s: forget_last(s.file), "does not show it"),
    "a refusal of one who held": (lambda s: change(s, 1, newest=110), "while it held"),
    "a refusal for nobody": (lambda s: change(s, 1, newest=99), "nobody was granted"),
    "a release of what was lost": (lambda s: change(s, 1, release="ok"), "its release succeeded"),
    "a hold that the log has not": (
        lambda s: s.truth.grants.pop(0),
        "a hold that is not in the log|nobody was granted",
    ),
    "another token than in the log": (
        lambda s: change(s, 3, token=151),
        "no contender recorded|differs from .* in the log",
    ),
    "told that it holds when another does": (
        lambda s: change(s, 0, looks=[(2.06, True)]),
        "saw a valid hold at 2.0600",
    ),
    "told so after it was stopped": (look_late, "after it had been stopped"),
    "not told that it was lost": (lambda s: change(s, 1, lost=None), "was not notified of its loss"),
}


@pytest.mark.parametrize("mutant", MUTANTS)
def test_each_violation_is_rejected(scenario: Scenario, mutant: str) -> None:
    make, said = MUTANTS[mutant]
    make(scenario)
    with pytest.raises(AssertionError, match=said):
        scenario.check()


def test_the_time_for_which_the_lock_was_free_is_measured(scenario: Scenario) -> None:
    """The time counts from the release, from the holder's pause, or from the next request."""
    waits = checker.find_waits(scenario.truth, scenario.records, scenario.faults)
    assert [(round(wait.seconds, 3), wait.why) for wait in waits] == [
        (0.05, "released"),
        (2.5, "stop holder"),
        (0.05, "released"),
    ]
    assert [round(seconds, 3) for seconds in checker.find_lost(scenario.records, scenario.faults, "stop")] == [0.2]
    assert checker.find_lost(scenario.records, scenario.faults, "cut") == []
    assert [round(seconds, 3) for seconds in checker.find_told(scenario.records, scenario.truth, scenario.faults)] == [
        *(0.0, 0.05, 0.1, 0.15),
    ]


def test_a_hold_that_ends_without_a_known_cause(scenario: Scenario) -> None:
    scenario.faults.clear()
    assert checker.find_waits(scenario.truth, scenario.records, scenario.faults)[1].why == ""


def test_grants_are_reconstructed_from_the_log() -> None:
    """The holder's session expires, and the waiter is granted the lock after the lock-delay."""
    second = 1_000_000_000

    def ask(session: int, sequence: int) -> bytes:
        return commands.acquire(session, sequence, 0, "x", False, 1, 0, True, second, False, b"")

    steps = [
        (0, [commands.set_epoch(1), commands.open_session(7, "a", 1, second)]),
        (0, [commands.open_session(8, "b", 1, second), ask(7, 1), ask(8, 1)]),
        (second, [commands.expire_session(7, 1)]),
        (3 * second, [commands.tick()]),
        (3 * second, [commands.release(8, 2, 0, "x", 1, (1 << 39) + 8, ""), commands.tick()]),
    ]
    batches = [make_batch(NOOP, 1, 1, 0, [encode_entry(b"")], 1)]
    for time, payloads in steps:
        entries = [encode_entry(payload) for payload in payloads]
        batches.append(make_batch(COMMANDS, 1, batches[-1].last + 1, time, entries, len(entries)))
    truth = replay(batches, "x")
    assert truth.most == 1
    assert [(grant.owner, grant.granted, grant.gone, grant.asked) for grant in truth.grants] == [
        ("a", 5, 7, 0),
        ("b", 8, 9, 6),
    ]
    assert replay(batches, "y").grants == []


def test_the_truncated_history_of_a_killed_process_is_read(tmp_path: Path) -> None:
    path = tmp_path / "a-001.history"
    path.write_bytes(
        b'{"process": "a/1", "at": 1}\n{"applied": 5, "at": 1.5}\n{"applied": 9, "at": 2.5}\n'
        b'{"granted": 0, "contender": "one", "token": 12, "request": [3, 4], "asked": 2.0, "at": 2.6}\n'
        b'{"hold": 0, "held": true, "at": 2.7}\n{"hold": 0, "rele'
    )
    records = read_records([path])
    hold = records.holds[3, 4]
    assert (hold.member, hold.looks, hold.write, hold.released) == ("a", [(2.7, True)], "", None)
    assert (records.time_of(5), records.time_of(6), records.time_of(10)) == (1.5, 2.5, float("inf"))
    assert hold.granted < clock(), "the sample times must precede this machine's clock"


def test_a_replayed_log_with_a_different_state_hash_is_rejected(scenario: Scenario) -> None:
    checker.check_replayed(scenario.truth, scenario.truth.state_hash)
    with pytest.raises(AssertionError, match="and the members have beef"):
        checker.check_replayed(scenario.truth, "beef")


def test_a_holder_that_never_reached_the_file_does_not_count_as_refused(scenario: Scenario) -> None:
    """Another process had the file for too long, so the paused holder made no write that could be checked."""
    assert scenario.check()["stopped"] == 1
    change(scenario, 1, write="undone")
    assert scenario.check()["stopped"] == 0
