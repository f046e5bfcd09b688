"""The lock gate of an elastic group: the wait before the first grant, its length, and the limit on TTLs."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord._consensus.machine import command_checks, commands, replies
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.gate import NO_GATE, Gate
from coord._consensus.machine.quotas import LONG_HOLDS_VERSION
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.state_snapshot import DamagedState, read_state
from coord._consensus.machine.values import pack
from coord._logs import logs
from coord._member.epoch import CLOCK_SKEW, gate_command
from pure.machine.lock_scenarios import EPOCH, MINUTE, A, B, C, Locks

#: The TTL of the sessions that `Locks` opens, which belong to members.
TTL = 10
CLIENT = 77


def group(epoch: int = 0) -> Locks:
    locks = Locks(epoch=epoch)
    locks.machine.protocol = 3
    return locks


def open_session(locks: Locks, ttl: int, owner: str = "worker~1") -> replies.Reply:
    return locks.reply(commands.open_session(CLIENT, owner, 1, ttl))


def test_requests_wait_in_order_until_a_tick_opens_the_gate():
    locks = group()
    locks.apply(commands.close_gate(EPOCH, 500, MINUTE), 1000)
    assert locks.ask(A, wait=False)[1] == (replies.DENIED, "", replies.GATE_CLOSED, 500)
    locks.tick(1200)
    (first, reply), (second, _) = locks.ask(B), locks.ask(C)
    assert (reply[0], replies.gate_wait(reply)) == (replies.WAITING, 300)
    assert locks.machine.next_due() == 1500
    locks.tick(1499)
    locks.apply(commands.set_epoch(EPOCH + 1))
    assert locks.held_by() == []
    locks.tick(1500)
    assert (locks.held_by(), locks.waiting()) == ([(B, first)], [(C, second)])
    assert locks.machine.next_due() is None
    locks.hold(A, "other")


def test_a_new_group_keeps_its_first_epoch_and_wait():
    locks = group()
    locks.apply(commands.close_gate(EPOCH, 500, MINUTE), 1000)
    locks.apply(commands.close_gate(EPOCH + 1, 1, MINUTE + 60), 1100)
    assert (locks.machine.epoch, locks.machine.locks.gate) == (EPOCH, Gate(opens_at=1500, started_at=MINUTE))


def test_a_recovered_group_allows_no_early_reclaim_of_a_lock():
    locks = group(EPOCH)
    locks.hold(A, delay=9000)
    locks.hold(B, "short", delay=10)
    for _ in range(2):
        locks.apply(commands.close_gate(EPOCH + 1, 500, MINUTE, True), 1000)
    locks.expire(A)
    locks.expire(B)
    assert locks.machine.locks.gate == Gate(opens_at=1500, recovered_at=MINUTE, recoveries=1)
    locks.open(CLIENT, locks.owner(A))
    assert locks.ask(CLIENT, reclaim=True, wait=False)[1][0] == replies.DENIED
    request, _ = locks.ask(C, "short")
    locks.tick(1499)
    assert locks.held_by("short") == []
    locks.tick(1500)
    assert locks.machine.locks.hold(C, request).token == locks.token(epoch=EPOCH + 1)
    assert locks.ask(C, wait=False)[1] == (replies.DENIED, ""), "the lock-delay outlasts the gate"


def test_a_session_from_before_the_limit_gets_no_lock():
    locks = group()
    assert open_session(locks, TTL + 1)[0] == replies.OK
    request = locks.wait(CLIENT)
    locks.apply(commands.limit_ttl(TTL))
    locks.apply(commands.close_gate(EPOCH, 500, MINUTE), 1000)
    assert locks.events() == [("gone", "l", CLIENT, request)]
    locks.tick(1500)
    assert locks.ask(CLIENT)[1] == (replies.QUOTA, replies.SESSION_TTL, TTL)
    assert locks.machine.locks.names() == []


def test_from_protocol_5_only_the_ttls_of_sessions_are_limited():
    locks = group(EPOCH)
    assert open_session(locks, TTL + 1)[0] == replies.OK
    locks.apply(commands.limit_ttl(TTL))
    locks.machine.protocol = LONG_HOLDS_VERSION
    assert locks.ask(CLIENT, ttl=1)[1] == (replies.QUOTA, replies.SESSION_TTL, TTL)
    refusal = locks.reply(commands.open_session(CLIENT + 1, "worker~2", 1, TTL + 1))
    assert refusal == (replies.QUOTA, replies.SESSION_TTL, TTL)
    request = locks.hold(A, ttl=6 * TTL)
    assert locks.machine.next_due() == locks.now + 6 * TTL
    assert locks.reply(commands.renew_hold(*locks.sender(A), "l", request, 9 * TTL))[0] == replies.OK
    assert locks.machine.next_due() == locks.now + 9 * TTL


@pytest.mark.parametrize("protocol", range(3, LONG_HOLDS_VERSION))
def test_before_protocol_5_longer_ttls_are_refused_on_every_path(protocol):
    locks = group(EPOCH)
    locks.machine.protocol = protocol
    locks.apply(commands.limit_ttl(TTL))
    assert open_session(locks, TTL + 1) == (replies.QUOTA, replies.SESSION_TTL, TTL)
    assert open_session(locks, TTL)[0] == replies.OK
    refused = replies.QUOTA, replies.HOLD_TTL, TTL
    assert locks.ask(CLIENT, ttl=TTL + 1)[1] == refused
    request = locks.hold(CLIENT, ttl=TTL)
    assert locks.reply(commands.renew_hold(*locks.sender(CLIENT), "l", request, TTL + 1)) == refused
    assert locks.machine.next_due() == locks.now + TTL
    assert locks.reply(commands.renew_hold(*locks.sender(CLIENT), "l", request, TTL))[0] == replies.OK
    locks.apply(commands.limit_ttl(0))
    locks.hold(CLIENT, "other", ttl=TTL + 1)


def test_a_member_with_a_longer_session_ttl_raises_the_limit_while_it_runs():
    locks = group(EPOCH)
    locks.apply(commands.limit_ttl(TTL))
    assert open_session(locks, 2 * TTL, "new member")[0] == replies.OK
    locks.hold(A, ttl=2 * TTL)
    assert locks.ask(B, ttl=3 * TTL)[1] == (replies.QUOTA, replies.HOLD_TTL, 2 * TTL)
    locks.expire(CLIENT)
    assert locks.ask(B, ttl=2 * TTL)[1] == (replies.QUOTA, replies.HOLD_TTL, TTL)


def test_a_snapshot_keeps_the_gate_closed():
    locks = group()
    locks.apply(commands.limit_ttl(TTL))
    locks.apply(commands.close_gate(EPOCH, 500, MINUTE), 1000)
    request, _ = locks.ask(A)
    original, locks.machine = locks.machine, Machine()
    locks.machine.restore(original.capture().chunks())
    assert locks.machine.locks.gate == Gate(TTL, 1500, MINUTE)
    locks.tick(1499)
    assert locks.held_by() == []
    locks.tick(1500)
    assert locks.held_by() == [(A, request)]


def test_every_field_of_the_gate_is_in_the_state_hash():
    machine, hashes = Machine(), set()
    for gate in (NO_GATE, *(Gate(**{field: 1}) for field in Gate._fields)):
        machine.locks.gate = gate
        hashes.add(machine.state_hash)
    assert len(hashes) == len(Gate._fields) + 1


@pytest.mark.parametrize("gate", [Gate(-1), Gate(1, "2"), Gate(1, True)])
def test_a_damaged_gate_is_rejected(gate):
    machine = Machine()
    machine.locks.gate = gate
    with pytest.raises(DamagedState, match="invalid gate"):
        read_state(machine.capture().chunks())


@pytest.mark.parametrize("command", [commands.close_gate(1, 1, 1), commands.limit_ttl(1)])
def test_protocol_2_has_no_gate(command):
    machine = Machine()
    machine.protocol = 2
    machine.apply(1, 1, 1, command)
    assert (machine.epoch, machine.locks.gate) == (0, NO_GATE)


@pytest.mark.parametrize(
    "fields",
    [
        (commands.CLOSE_GATE, 1, 1, 1),
        (commands.CLOSE_GATE, 0, 1, 1, False),
        (commands.CLOSE_GATE, commands.EPOCH_MAX + 1, 1, 1, False),
        (commands.CLOSE_GATE, 1, 0, 1, False),
        (commands.CLOSE_GATE, 1, 1, -1, False),
        (commands.CLOSE_GATE, 1, 1, 1, 1),
        (commands.OPEN_GATE, 1),
        (commands.BEGIN_EPOCH, 1, 1, 1),
        (commands.BEGIN_EPOCH, (commands.EPOCH_MAX << 39) + 1, 1, 1, False),
        (commands.BEGIN_EPOCH, 1, -1, 1, False),
        (commands.LIMIT_TTL,),
        (commands.LIMIT_TTL, -1),
        (commands.LIMIT_TTL, 1.0),
    ],
)
def test_bad_commands_are_rejected(fields):
    with pytest.raises(commands.BadCommand):
        command_checks.decode(pack(fields))


def plan(now: float, session_ttl: float = 10.0, epoch: int = 0, ttl_max: int = 0) -> tuple[int, float]:
    """Return the epoch and the seconds of waiting that a group of protocol version 5 chooses at Unix time `now`."""
    machine = Machine()
    machine.locks.token_base = epoch << 39
    machine.locks.gate = Gate(ttl_max * NANOSECONDS)
    _, epoch, wait, _, _ = command_checks.decode(
        gate_command(machine, now, session_ttl, is_exact=False, recovered=bool(epoch))
    )
    return epoch, wait / NANOSECONDS


def test_the_wait_covers_the_minute_and_the_session_ttl():
    assert plan(MINUTE) == (1_000_000, 70)
    assert plan(MINUTE + 59) == (1_000_000, 11)
    assert plan(MINUTE + 59, session_ttl=30) == (1_000_000, 30)


def test_a_recovery_raises_the_epoch_and_outlasts_the_old_limit():
    assert plan(MINUTE + 30, epoch=5) == (1_000_000, 40)
    assert plan(MINUTE + 30, epoch=1_000_000) == (1_000_001, 100)
    assert plan(MINUTE + 30, epoch=5, ttl_max=200) == (1_000_000, 200)


def test_a_recovery_outlasts_a_session_above_the_leaders_limit():
    # During a roll-out that changes session_ttl, the limit is that of the leader, and other members have longer TTLs.
    locks = group(EPOCH)
    locks.apply(commands.limit_ttl(10 * NANOSECONDS))
    open_session(locks, 300 * NANOSECONDS, owner="new-member")
    locks.hold(CLIENT)
    _, _, wait, _, _ = command_checks.decode(gate_command(locks.machine, MINUTE, 10.0, recovered=True))
    assert wait == 300 * NANOSECONDS


@given(st.integers(0, 120_000), st.floats(-CLOCK_SKEW, CLOCK_SKEW), st.sampled_from([0, 999_999, 1_000_000]))
def test_a_group_that_starts_after_a_grant_has_a_higher_epoch(milliseconds, skew, old_epoch):
    now = MINUTE + milliseconds / 1000
    epoch, wait = plan(now, session_ttl=0.1, epoch=old_epoch)
    assert plan(now + wait + skew + 0.001)[0] > epoch


def test_a_wrong_clock_neither_blocks_locks_forever_nor_passes_unnoticed(caplog):
    assert plan(0) == (1, 10)
    assert plan(MINUTE, epoch=2_000_000) == (2_000_001, 10)
    logs.flush(60)
    assert caplog.text.count("ahead of this machine's clock") == 2
    with pytest.raises(ValueError, match="Check this machine's clock"):
        plan(MINUTE, epoch=commands.EPOCH_MAX)
