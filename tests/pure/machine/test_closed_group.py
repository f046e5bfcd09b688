"""The commands that a group accepts and refuses after a move to another back end has closed it."""

import msgpack
import pytest

from coord._consensus.machine import command_checks, commands, replies
from coord._consensus.machine.commands import CLOSED, HANDED_OVER, OPEN
from coord._consensus.machine.state_snapshot import read_state
from coord._consensus.security.permissions import parse_permissions
from coord._consensus.wire.client_messages import PAGE_BYTES, pages_of
from coord._extensions.jobs.records import NEWEST, RECORDS, RETRY_DELAYS
from pure.machine.applying import ID, apply, machine_after, spoiled

TO = "etcd://there"
CLOSE = commands.move(7, 20, 0, 0, OPEN, CLOSED, TO, "claim")
UNDO = commands.move(7, 21, 0, 0, CLOSED, OPEN)
FREE = commands.cancel(7, 22, 0, "job", 1)
PUTS = [commands.put_operation(RECORDS + "a/b", b"v"), commands.put_operation("k", b"v")]


def hands_over(machine, claim="claim"):
    apply(machine, commands.move(7, 100 + machine.applied_index, 0, 0, CLOSED, HANDED_OVER, TO, claim))
    return machine.move.stage == HANDED_OVER


@pytest.mark.parametrize("way", ["apply", "replay", "snapshot"])
@pytest.mark.parametrize(
    "payload",
    [
        commands.put(7, 3, 0, "k", b"v"),
        commands.put(7, 3, 0, "k", b"v", ttl=1),
        commands.delete(7, 3, 0, "k"),
        commands.delete_prefix(7, 3, 0, "k"),
        commands.renew_key(7, 3, 0, "k", 1),
        commands.transaction(7, 3, 0, [], PUTS),
        commands.transaction(7, 3, 0, [], []),
        commands.commit(7, 3, 0, [], PUTS, ID, [], ""),
        commands.acquire(7, 3, 0, "free"),
        commands.acquire(7, 3, 0, "free", ttl=1),
    ],
    ids=commands.kind_of,
)
def test_a_write_is_refused_and_so_is_its_duplicate_after_an_undo(payload, way):
    machine = machine_after(commands.put(7, 2, 0, "k", b"old"))
    before = machine.store.digest(), machine.locks.digest()
    if way == "replay":
        machine.replay([(1, 0, [CLOSE, payload])])
    else:
        apply(machine, CLOSE)
        if way == "snapshot":
            cut, machine = machine.capture(), machine_after()
            machine.restore(cut.chunks())
        apply(machine, payload)
    apply(machine, UNDO)
    reply = apply(machine, payload)
    assert replies.moved_to(reply) == TO and replies.is_reply(reply) and reply[0] <= 17
    assert (machine.store.digest(), machine.locks.digest()) == before
    assert apply(machine, commands.put(7, 4, 0, "k", b"new"))[0] == replies.OK


def test_a_waiter_is_not_granted():
    machine = machine_after(commands.acquire(7, 2, 0, "job", ttl=5), CLOSE, FREE)
    assert not machine.locks.names() and not machine.sessions[7].requests
    assert read_state(machine.capture().chunks()).digest() == machine.state_hash


def test_the_hand_over_waits_for_holds_and_their_delays():
    machine = machine_after(FREE, commands.acquire(7, 2, 0, "job", ttl=5, delay=3), CLOSE)
    for time in (5, 7, 8):
        assert not hands_over(machine)
        machine.apply(machine.applied_index + 1, 1, time, commands.tick())
    assert not hands_over(machine, "another claim")
    assert hands_over(machine)


def test_the_hand_over_waits_for_two_phase_commits():
    first, again = (commands.commit(7, sequence, 0, [], PUTS, ID, ["p@1"], "m@1") for sequence in (2, 3))
    machine = machine_after(FREE, first, CLOSE)
    for payload in (again, commands.resolve(7, 4, 0, ID, "m@1", True), commands.acknowledge(7, 5, 0, [(ID, "p@1")])):
        assert not hands_over(machine)
        assert apply(machine, payload)[0] == replies.OK
    assert hands_over(machine) and machine.store.value("k") == b"v"


@pytest.mark.parametrize("prefix", [RECORDS, NEWEST, RETRY_DELAYS])
def test_job_records_are_accepted_only_until_the_copy_may_start(prefix):
    machine = machine_after(CLOSE)
    assert apply(machine, commands.put(7, 2, 0, prefix + "a", b"v"))[0] == replies.OK
    apply(machine, FREE)
    assert replies.moved_to(apply(machine, commands.put(7, 3, 0, prefix + "a", b"v")))


def test_many_refusals_with_a_long_address_fit_in_messages():
    rows = [(1, (replies.BAD_COMMAND, replies.MOVES_TO, "x" * commands.ADDRESS_BYTES_MAX))] * commands.WINDOW
    assert all(len(msgpack.packb(page)) <= PAGE_BYTES for page in pages_of(rows))


def test_a_move_needs_version_2_and_admin_permission():
    assert replies.is_too_new(apply(machine_after(version=1), CLOSE))
    assert parse_permissions([]).denies(CLOSE) and parse_permissions(["admin", "read=some"]).denies(CLOSE)
    assert not parse_permissions(["admin"]).denies(CLOSE) and not parse_permissions(["admin", "read="]).denies(CLOSE)


@pytest.mark.parametrize("payloads", [[CLOSE], [CLOSE, UNDO]], ids=len)
def test_no_command_leaves_a_state_that_cannot_be_read_back(payloads):
    for command in spoiled(command_checks.decode(payloads[-1])):
        machine = machine_after(*payloads[:-1], msgpack.packb(command))
        assert read_state(machine.capture().chunks()).move == machine.move
