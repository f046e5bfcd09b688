"""Two-phase commit in the replicated state: what is refused, what a snapshot keeps, and who may take part."""

from itertools import permutations

import msgpack
import pytest

from coord import QuotaExceeded
from coord._consensus.machine import command_checks, commands, replies
from coord._consensus.machine.state_snapshot import MAGIC, DamagedState, read_state
from coord._consensus.machine.transaction_table import TransactionTable
from coord._consensus.security.permissions import DEFAULT_PERMISSIONS, parse_permissions
from coord._features.calls.config_writes import outcome
from pure.machine.applying import HOLD, ID, apply, machine_after, spoiled

COMMANDS = [
    commands.commit(
        7, 2, 0, [HOLD, commands.compare_empty("e")], [commands.put_operation("k", b"v")], ID, ["p@1"], "m@1"
    ),
    commands.acknowledge(7, 3, 0, [(ID, "other@1")], 2, 5, [1]),
    commands.resolve(7, 4, 0, ID, "m@1", True),
]


@pytest.mark.parametrize("payload", COMMANDS, ids=commands.kind_of)
def test_not_before_version_2(payload):
    machine = machine_after(version=1)
    assert apply(machine, payload)[0] == replies.BAD_COMMAND
    assert next(machine.capture().chunks()) == MAGIC + b"\x02"


@pytest.mark.parametrize("number", range(len(COMMANDS)))
def test_no_command_leaves_a_state_that_cannot_be_read_back(number):
    for command in spoiled(command_checks.decode(COMMANDS[number])):
        machine = machine_after(*COMMANDS[:number], msgpack.packb(command))
        assert read_state(machine.capture().chunks()).digest() == machine.state_hash


def test_too_many_unfinished_transactions(monkeypatch):
    monkeypatch.setattr("coord._consensus.machine.transaction_commands.RECORDS_MAX", 0)
    machine = machine_after()
    with pytest.raises(QuotaExceeded, match=r"unfinished transactions; nothing was changed\. Run `coord txn ls`"):
        outcome(apply(machine, COMMANDS[0]), machine.store)
    assert not machine.transactions.records


def test_a_snapshot_keeps_held_keys_and_locks():
    machine, restored = machine_after(*COMMANDS[:2], commands.cancel(7, 5, 0, "job", 1)), machine_after()
    restored.restore(machine.capture().chunks())
    for each in (machine, restored):
        each.replay([(1, 0, [commands.put(7, 6, 0, "k", b"w")])])
        assert each.remembered_reply(7, 6) == (replies.DENIED, "k", ID)
        assert apply(each, COMMANDS[2])[3] == "committed"
        assert apply(each, commands.acquire(7, 7, 0, "job")) == replies.WAITING_REPLY
        apply(each, commands.acknowledge(7, 8, 0, [(ID, "p@1")]))
        assert (each.store.value("k"), each.locks.holders("job")[0].request) == (b"v", 7)
    assert machine.state_hash == restored.state_hash


def test_damage_to_any_field_is_found():
    head, frame = machine_after(*COMMANDS[:2]).capture().chunks()
    rows = msgpack.unpackb(frame[4:], use_list=False)
    for ending in spoiled(rows[-3:]):
        if (body := msgpack.packb(rows[:-3] + ending)) != frame[4:]:
            with pytest.raises(DamagedState):
                read_state([head, len(body).to_bytes(4, "little"), body])


def test_the_order_of_closing_transaction_numbers_does_not_matter():
    for order in permutations([(3, (1, 2)), (3, (2,)), (6, (2, 4, 5)), (6, (2, 5))]):
        table = TransactionTable()
        for said in order:
            table.close(1, said)
        assert [number for number in range(1, 8) if not table.has_closed(1, number)] == [2, 5, 7]


def test_two_phase_commit_needs_every_permission_involved():
    needed = ["write=k", "read=e", "lock=job", "lock=coord/transactions/"]
    assert not any(
        rights.denies(payload) for rights in (DEFAULT_PERMISSIONS, parse_permissions(needed)) for payload in COMMANDS
    )
    assert all(parse_permissions(set(needed) - {one}).denies(COMMANDS[0]) for one in needed)
    without = parse_permissions(needed[:-1])
    assert all(map(without.denies, COMMANDS))
    assert all(without.denies_query(query, ()) for query in ("stem", "transaction", "transactions"))
