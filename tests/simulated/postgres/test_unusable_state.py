"""A process stops if it cannot follow the log, and all processes agree on the limits."""

from dataclasses import replace
from unittest import mock

import msgpack
import pytest

from coord._backends.postgres.body import Body
from coord._consensus.machine import replies
from coord._consensus.wire.version import NEWEST
from coord.errors import IdentityError, StorageError
from simulated.postgres.virtual_group import Group

VALID = Body(NEWEST, NEWEST, 0, 0, 0)


@pytest.fixture
def group():
    with Group(checkpoint_rows=10) as group:
        yield group


def append(group, body):
    assert group.database.append(group.database.tables.log[-1].id, body)


def failure_of(group, worker):
    worker.may_fail = True
    group.until(lambda: worker.engine.failure, 30, f"{worker.name} to stop")
    return worker.engine.failure


def test_a_row_from_a_newer_release_stops_running_and_new_processes(group):
    worker = group.start()
    hold = group.hold(worker)
    append(group, msgpack.packb([NEWEST + 1, "an unknown format"]))
    for process in (worker, group.spawn()):
        process.may_fail = True
    for process in group.workers:
        error = failure_of(group, process)
        assert isinstance(error, IdentityError)
        assert f"protocol version {NEWEST + 1}" in str(error)
    assert not worker.is_valid(hold)


def test_a_newer_release_that_writes_the_current_protocol_is_followed(group):
    worker = group.start()
    append(group, VALID._replace(supports=NEWEST + 1).encode())
    assert group.answer(worker.put("key"))[0] == replies.OK


DAMAGED = {
    "not msgpack": b"\xc1",
    "truncated": VALID.encode()[:-1],
    "not an array": msgpack.packb(7),
    "too short": msgpack.packb([NEWEST]),
    "ttl": VALID._replace(ttl="10").encode(),
    "clock": VALID._replace(clock=None).encode(),
    "expected": VALID._replace(expected=()).encode(),
    "silent": VALID._replace(silent=[(1,)]).encode(),
    "commands": VALID._replace(commands=[7]).encode(),
    "epoch": VALID._replace(epoch=(b"\xc1", 0)).encode(),
}


@pytest.mark.parametrize("damage", DAMAGED)
def test_a_damaged_row_stops_the_process(group, damage):
    worker = group.start()
    append(group, DAMAGED[damage])
    error = failure_of(group, worker)
    assert isinstance(error, StorageError)
    assert "damaged" in str(error)


@pytest.mark.parametrize("number", [0, 1], ids=["header", "state"])
def test_a_damaged_snapshot_stops_a_new_process(group, number):
    group.start()
    group.until(lambda: any(not part.number for part in group.database.tables.snapshot), 30, "a snapshot")
    tables = group.database.tables
    parts = [part._replace(body=part.body[:-3]) if part.number == number else part for part in tables.snapshot]
    group.database.tables = replace(tables, snapshot=tuple(parts))
    error = failure_of(group, group.spawn())
    assert isinstance(error, StorageError)
    assert "snapshot" in str(error)


def test_a_process_whose_state_has_diverged_stops(group, monkeypatch):
    monkeypatch.setattr(group.invariants, "check_state", lambda worker, state: None)
    *others, odd = (group.start() for _ in range(3))
    odd.engine.machine.limits_index += 1
    error = failure_of(group, odd)
    assert isinstance(error, StorageError)
    assert "diverged" in str(error)
    group.run(30)
    assert group.alive == others


def test_a_process_with_other_limits_sets_them_for_all(group):
    first = group.start()
    assert group.answer(first.put("key", size=2000))[0] == replies.OK
    second = group.start(max_value_bytes=1024)
    script = group.start()  # its default options must not reset the limit
    group.run(30)
    for worker in (first, second, script, group.start()):
        assert group.answer(worker.put("key", size=2000))[0] == replies.QUOTA
    group.start(max_value_bytes=4096)
    assert group.answer(second.put("key", size=2000))[0] == replies.OK


def test_a_holder_logs_once_that_a_dropped_schema_ended_its_session(group):
    holder = group.start()
    group.hold(holder)
    group.database.drop_schema()
    with mock.patch("coord._backends.postgres.applier._log") as log:
        group.run(5)
    [warning] = [call for call in log.warning.call_args_list if holder.name in call.args]
    assert "the schema coord is missing" in warning.args[-1]
