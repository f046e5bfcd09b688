"""Remembered commits: their size, their eviction, and what the group still proves afterwards."""

import random

import msgpack
import pytest

from coord._consensus.machine import command_checks, commands, outcomes, replies
from coord._consensus.machine.move import MoveProgress
from coord._consensus.machine.outcomes import RETENTION, CommitHistory
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.state_snapshot import MAGIC, DamagedState, read_state
from coord._consensus.security.permissions import parse_permissions
from pure.machine.applying import spoiled

HOUR = RETENTION // 24


class Driver:
    """A machine whose sessions have their opening log index as their id."""

    def __init__(self, protocol=3):
        self.machine, self.now, self.sequence = Machine(), 1, 0
        self.machine.protocol = protocol
        self.resolver = self.open()

    def apply(self, payload):
        return (self.machine.apply(self.machine.applied_index + 1, 1, self.now, payload) or [None])[-1]

    def send(self, session, maker, *arguments):
        self.sequence += 1
        return self.apply(maker(session, self.sequence, self.sequence - 1, *arguments))

    def open(self):
        session = self.machine.applied_index + 1
        self.apply(commands.open_session(session, f"worker {session}", 1, 1))
        return session

    def close(self, session):
        self.send(session, commands.close_session)

    def commit(self, session, number):
        id = id_of(session, number)
        assert self.send(session, commands.commit, [], [], id, ["db@1"], "")[3] == "committed"
        self.send(session, commands.acknowledge, [(id, "db@1")], session, number)

    def state(self, session, number):
        return self.send(self.resolver, commands.resolve, id_of(session, number))[3]

    def report(self, session, number, age, branch="db@1"):
        return self.send(self.resolver, commands.report_branch, id_of(session, number), branch, age)

    def pass_time(self, nanoseconds):
        """Evictions happen when a commit is added."""
        self.now += nanoseconds
        self.commit(self.resolver, self.sequence + 1)


def id_of(session, number):
    return f"00000000000000ab-{session}-{number}"


def after_an_eviction():
    """Return a driver, and a live session whose commit number 2 was evicted."""
    driver = Driver()
    driver.commit(session := driver.open(), 2)
    driver.pass_time(RETENTION + 1)
    return driver, session


def test_a_commit_is_remembered_for_the_retention_after_its_acknowledgement():
    driver = Driver()
    driver.pass_time(0)
    session = driver.open()
    driver.send(session, commands.commit, [], [], id_of(session, 2), ["db@1"], "")
    driver.close(session)
    driver.pass_time(3 * RETENTION)
    driver.send(driver.resolver, commands.acknowledge, [(id_of(session, 2), "db@1")])
    driver.pass_time(RETENTION)
    assert not driver.machine.transactions.records
    assert [driver.state(session, number) for number in (1, 2)] == ["no longer known", "committed"]
    driver.pass_time(1)
    assert [driver.state(session, number) for number in (1, 2, 3)] == ["in doubt", "in doubt", "no longer known"]


def test_the_commit_of_one_group_does_not_count_for_another():
    kept = CommitHistory()
    kept.add(id_of(2, 1), 1, bool)
    assert (kept.has_committed(id_of(2, 1)), kept.has_committed("00000000000000cd-2-1")) == (True, False)


def test_a_commit_costs_about_one_bit():
    driver = Driver()
    for number in range(1, 20_000, 2):
        driver.machine.transactions.outcomes.add(id_of(1, number), 1, bool)
    assert len(b"".join(driver.machine.capture().chunks())) < 3000


@pytest.mark.parametrize("seed", range(5))
def test_no_commit_is_presumed_aborted_whatever_is_evicted(seed, monkeypatch):
    for name, value in {"BYTES_MAX": 600, "BLOCK_NUMBERS": 4, "ENDED_MAX": 2}.items():
        monkeypatch.setattr(outcomes, name, value)
    driver, rng, numbers, committed = Driver(), random.Random(seed), {}, {}
    for _ in range(150):
        driver.now += rng.choice((1, 1, HOUR, 10 * HOUR))
        if len(numbers) < 3:
            numbers[driver.open()] = 0
        session = rng.choice(list(numbers))
        numbers[session] += rng.randint(1, 3)
        driver.commit(session, numbers[session])
        committed[session, numbers[session]] = driver.now
        if rng.random() < 0.2:
            driver.close(session)
            del numbers[session]
        restored = Machine()
        restored.protocol = 3
        restored.restore(driver.machine.capture().chunks())
        driver.machine = restored
        assert sum(block.size for block in restored.transactions.outcomes.blocks.values()) <= 600
        for one in rng.choices(list(committed), k=5):
            assert driver.state(*one) in ("committed", "in doubt")
    answers = {driver.report(*one, driver.now - at)[3] for one, at in committed.items()}
    assert answers == {"committed", "in doubt"}


def test_the_id_proves_an_abort_after_newer_sessions_were_evicted():
    driver = Driver()
    old, newer = driver.open(), driver.open()
    driver.close(newer)
    driver.commit(newest := driver.open(), 1)
    driver.close(newest)
    driver.pass_time(RETENTION + 1)
    driver.close(old)
    assert (driver.state(newest, 1), driver.state(old, 1)) == ("in doubt", "no longer known")


@pytest.mark.parametrize(
    ("age", "state"),
    [(0, "no longer known"), (11 * HOUR, "no longer known"), (13 * HOUR, "in doubt"), (None, "in doubt")],
)
def test_the_age_proves_an_abort_within_half_of_the_window(age, state):
    driver, session = after_an_eviction()
    assert driver.report(session, 1, age)[3] == state
    assert len(driver.machine.transactions.unfinished()) == (state == "in doubt")


@pytest.mark.parametrize(("committed", "state"), [(True, "committed"), (False, "aborted")])
def test_an_operator_decides_a_reported_branch(committed, state):
    driver, session = after_an_eviction()
    id, records = id_of(session, 2), driver.machine.transactions.records
    for branch in ("db@1", "db@1", "other@1"):
        driver.report(session, 2, None, branch)
    assert driver.state(session, 2) == "in doubt"
    assert driver.send(driver.resolver, commands.resolve, id, "db@1", committed)[3] == state
    assert records[id].pending == ("db@1", "other@1")
    driver.send(driver.resolver, commands.acknowledge, [(id, "db@1"), (id, "other@1")])
    assert not records


def test_the_age_of_one_branch_aborts_the_branches_that_were_reported_before():
    driver, session = after_an_eviction()
    driver.report(session, 1, None, "untimed@1")
    driver.report(session, 1, 0)
    assert driver.send(driver.resolver, commands.resolve, id_of(session, 1), "untimed@1", True)[3] == "aborted"
    assert [record.pending for record in driver.machine.transactions.unfinished()] == [("untimed@1",)]


def test_a_branch_that_is_reported_during_a_move_does_not_stop_the_handover():
    driver, session = after_an_eviction()
    driver.send(session, commands.move, 0, commands.OPEN, commands.CLOSED, "etcd://new", "claim")
    assert driver.report(session, 2, None)[3] == "in doubt"
    reply = driver.send(session, commands.move, 0, commands.CLOSED, commands.HANDED_OVER, "etcd://new", "claim")
    progress = MoveProgress(*reply[3:])
    assert (progress.stage, progress.transactions) == (commands.HANDED_OVER, 1)


@pytest.mark.parametrize(("protocol", "state"), [(2, "intent"), (3, "aborted")])
def test_a_branch_is_a_witness_for_the_abort_of_an_intent(protocol, state):
    driver = Driver(protocol)
    id = id_of(session := driver.open(), 1)
    driver.send(session, commands.commit, [], [], id, ["db@1"], "marker@1")
    driver.close(session)
    assert driver.send(driver.resolver, commands.resolve, id, "db@1", True)[3] == "intent"
    assert driver.send(driver.resolver, commands.resolve, id, "db@1", False)[3] == state
    assert read_state(driver.machine.capture().chunks()).transactions.records[id].pending == ("db@1",)


def test_reported_branches_are_bounded(monkeypatch):
    driver, session = after_an_eviction()
    kinds = [driver.report(session, 2, None, f"db@{number}")[0] for number in range(commands.BRANCHES_MAX + 1)]
    assert kinds[-2:] == [replies.OK, replies.QUOTA]
    monkeypatch.setattr("coord._consensus.machine.transaction_commands.RECORDS_MAX", 1)
    assert driver.report(session, 1, None)[0] == replies.QUOTA


def test_protocol_2_remembers_nothing_and_keeps_its_snapshot_format():
    driver = Driver(protocol=2)
    driver.commit(session := driver.open(), 1)
    assert driver.state(session, 1) == "no longer known"
    assert driver.report(session, 1, None)[0] == replies.BAD_COMMAND
    assert next(driver.machine.capture().chunks()) == MAGIC + b"\x03"
    driver.machine.protocol = 3
    driver.commit(session, 2)
    assert next(driver.machine.capture().chunks()) == MAGIC + b"\x04"


@pytest.mark.parametrize(
    "payload", [commands.report_branch(1, 1, 0, id_of(9, 1), "db@1", None), commands.set_id_prefix(7)]
)
def test_no_command_leaves_a_state_that_cannot_be_read_back(payload):
    for command in spoiled(command_checks.decode(payload)):
        driver = Driver()
        driver.apply(msgpack.packb(command))
        assert read_state(driver.machine.capture().chunks()).digest() == driver.machine.state_hash


def test_damage_to_any_field_is_found():
    driver, _ = after_an_eviction()
    driver.close(driver.open())
    driver.apply(commands.set_id_prefix(7))
    head, frame = driver.machine.capture().chunks()
    rows = msgpack.unpackb(frame[4:], use_list=False)
    assert [row[0] for row in rows[-5:]] == ["id prefix", "evicted", "commits", "floor", "floor"]
    for ending in spoiled(rows[-5:]):
        if (body := msgpack.packb(rows[:-5] + ending)) != frame[4:]:
            with pytest.raises(DamagedState):
                read_state([head, len(body).to_bytes(4, "little"), body])


def test_reporting_a_branch_needs_the_permission_for_transactions():
    payload = commands.report_branch(1, 1, 0, id_of(9, 1), "db@1", None)
    assert parse_permissions(["lock=job"]).denies(payload)
    assert not parse_permissions(["lock=coord/transactions/"]).denies(payload)
