"""Bugs in etcd's watches and client retries that coord must not have.

Each test is named after the bug, and checks that coord behaves differently.
"""

import math

import pytest

import coord
from coord._consensus.machine import commands
from coord._consensus.machine.state_machine import Machine
from coord.testing import Group
from simulated.other_systems.harness import followers


def machine_with(history: int) -> Machine:
    machine = Machine(history_revisions=history)
    machine.apply(1, 1, 1, commands.open_session(1, "a", 1, 10**9))
    return machine


def test_18089_and_19179_a_delete_at_the_revision_of_a_compaction_is_lost() -> None:
    """In coord, a resumed watch either gets the delete or fails.

    All changes after `compacted` are kept, and a request for earlier ones is refused.
    """
    machine = machine_with(history=2)
    for sequence in range(1, 6):
        made = commands.put(1, sequence, 0, "k", b"v") if sequence % 2 else commands.delete(1, sequence, 0, "k")
        machine.apply(1 + sequence, 1, 1, made)
    # Revisions 2 to 6: put, delete, put, delete, put; the newest two are kept.
    assert machine.compacted == 4
    assert [(change.kind, change.revision) for change in machine.changes_since(4) or ()] == [("delete", 5), ("put", 6)]
    assert machine.changes_since(3) is None


def test_pr_15274_and_15515_a_watch_repeats_itself_or_goes_back_across_a_snapshot() -> None:
    options = coord.Options(snapshot_entries=20)
    with Group(virtual=True, seed=15515, options=options) as group:
        leader, victim = group.leader(), followers(group)[0]
        seen: list[tuple[str, int]] = []
        watch = victim.config.watch("k", callback=lambda event: seen.append((event.key, event.revision)))
        leader.config["k0"] = 0
        group.wait_until(lambda: seen, 10)
        group.partition([victim])
        leader = group.leader()
        for number in range(200):
            leader.config[f"k{number % 5}"] = number
        group.heal()
        group.wait_converged(60)
        group.run(0.1)
        watch.close()
        assert victim._caller.running_loop().engine.counters.snapshots_installed, "no snapshot was installed"
        for key in {key for key, _ in seen}:
            revisions = [revision for name, revision in seen if name == key]
            assert revisions == sorted(set(revisions)), f"the revisions of {key} decreased or repeated: {revisions}"
        newest = {entry.key: entry.revision for entry in victim.config.entries(max_age=math.inf)}
        assert {key: max(r for name, r in seen if name == key) for key in newest} == newest


def test_20262_a_watch_that_cannot_resume_says_where_it_could() -> None:
    with Group(virtual=True, seed=20262, options=coord.Options(history_revisions=5)) as group:
        config = group.leader().config
        for number in range(20):
            config["k"] = number
        with pytest.raises(coord.Compacted) as caught:
            next(config.watch("k", from_revision=1))
        resumed = config.watch("k", from_revision=caught.value.revision + 1, conflate=False, timeout=1.0)
        assert [event.value for event in resumed] == [15, 16, 17, 18, 19]


def test_jetcd_0_8_2_a_write_without_an_answer_is_repeated_and_overwrites_a_newer_one(group: Group) -> None:
    """In coord, the caller gets `OutcomeUnknown`. The write is applied only once, even if it is retried."""
    victim = followers(group)[0]
    key = "k"
    victim.config[key] = "first"
    group.cut(group.leader(), victim)
    with pytest.raises(coord.OutcomeUnknown):
        victim.config.put(key, "second", timeout=0.5)
    group.run(1.0)
    other = next(node for node in followers(group) if node is not victim)
    other.config[key] = "newer"
    version = other.config.entry(key)
    group.heal()
    group.run(20.0)
    after = group.leader().config.entry(key, linearizable=True)
    assert version is not None
    assert after is not None
    assert (after.value, after.version) == ("newer", version.version), "the old write was done again"
