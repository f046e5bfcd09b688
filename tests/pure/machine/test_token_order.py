"""Fencing tokens rise from each group to its successor, whichever protocol version each of them uses."""

from itertools import product

import pytest

from coord._consensus.machine import commands, move
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.lock_table import EPOCH_SHIFT
from coord._consensus.machine.state_machine import Machine
from coord._member.epoch import CLOCK_SKEW, epoch_at, gate_command, restore_command, start_command, token_at
from pure.machine.lock_scenarios import EPOCH, MINUTE, A, B, Locks, open_gate

OLD = 5
NEW = 6
TIMES = [MINUTE + second for second in (0.001, 1, 30, 49.9, 50.1, 59.99)]


def after(command: bytes, machine: Machine | None = None) -> Machine:
    machine = machine or Machine()
    machine.protocol = NEW
    machine.apply(machine.applied_index + 1, 1, 0, command)
    return machine


def gated(now: float, protocol: int = NEW, machine: Machine | None = None, used: int = 0) -> Machine:
    machine = machine or Machine()
    return after(gate_command(machine, now, 1.0, is_exact=protocol == NEW, recovered=True, used=used), machine)


def wait_of(machine: Machine) -> float:
    return machine.locks.gate.opens_at / NANOSECONDS


def group() -> Locks:
    locks = Locks()
    locks.machine.protocol = NEW
    return locks


@pytest.mark.parametrize(("first", "second"), list(product((OLD, NEW), repeat=2)))
def test_a_successor_with_a_slow_clock_passes_an_unknown_group(first, second):
    for now, lead in product(TIMES, (-100, 5, 120)):
        lost = gated(now, first, used=token_at(now + lead))
        assert lost.token > token_at(now + lead)
        assert gated(now + wait_of(lost) - CLOCK_SKEW + 0.001, second).token > lost.token


def test_repeated_recoveries_stay_with_the_clock():
    machine = Machine()
    machine.skip(1 << 38, 0)
    for second in range(200):
        machine.skip(machine.applied_index + (1 << 30), 0)
        gated(MINUTE + second, machine=machine)
        assert (machine.token, wait_of(machine)) == (token_at(MINUTE + second), CLOCK_SKEW)


def test_a_recovery_with_a_slow_clock_skips_the_tokens_of_lost_entries():
    used = token_at(MINUTE)
    assert gated(MINUTE - 5, used=used).token > used + 1_000_000_000


@pytest.mark.parametrize("now", TIMES)
def test_a_group_that_grants_immediately_passes_a_deleted_one(now):
    successor = after(start_command(now + 0.001))
    assert successor.locks.granting
    for command in (start_command(now), commands.set_epoch(epoch_at(now) - 1)):
        assert successor.token > after(command).token + 1_000_000
    assert gated(now + 0.002, OLD).token > successor.token


@pytest.mark.parametrize("now", TIMES)
def test_a_restore_passes_unknown_restores_and_fixed_groups(now):
    successor = after(restore_command(now + 0.001, 0))
    older_restore = commands.set_epoch(epoch_at(now) + 1)
    for command in (restore_command(now, 0), older_restore, commands.set_epoch(epoch_at(now))):
        assert successor.token > after(command).token + 1_000_000


def test_a_restore_passes_the_clock_and_the_known_tokens():
    assert after(restore_command(MINUTE + 1, 0)).epoch == epoch_at(MINUTE) + 1
    used = token_at(MINUTE + 1e6)
    assert after(restore_command(MINUTE, used)).token > used
    with pytest.raises(ValueError, match="Check this machine's clock"):
        restore_command(MINUTE, commands.EPOCH_MAX << EPOCH_SHIFT)


def test_a_lower_token_and_a_shorter_wait_set_nothing_back():
    machine = gated(MINUTE + 30)
    base = machine.token_base
    after(commands.begin_epoch(1, 1, MINUTE, recovered=True), machine)
    assert (machine.token_base, wait_of(machine)) == (base + 1, CLOCK_SKEW)
    after(commands.set_epoch(machine.epoch), machine)
    assert machine.token_base == base + 1


def test_a_clock_before_2025_still_starts_an_epoch():
    assert after(start_command(0)).epoch == 1


def test_holds_and_the_offset_survive_an_epoch_and_a_snapshot():
    locks = group()
    locks.hold(A, "kept")
    kept = locks.machine.locks.holders("kept")
    token = (EPOCH << EPOCH_SHIFT) + 5000
    locks.apply(commands.begin_epoch(token))
    locks.hold(B, "new")
    locks.apply(commands.begin_epoch(token + 5000, 500, MINUTE, recovered=True))
    copy = Machine()
    copy.restore(locks.machine.capture().chunks())
    assert copy.locks.holders("kept") == kept
    assert copy.locks.holders("new")[0].token == token + 1
    assert copy.token == token + 5000
    copy.locks.token_base += 1
    assert copy.state_hash != locks.machine.state_hash


def test_a_move_reports_the_epoch_of_the_highest_token():
    machine = after(commands.begin_epoch((8 << EPOCH_SHIFT) - 1))
    assert machine.epoch == 7
    assert move.MoveProgress(*move.reply(machine, move.NO_MOVE, 2, 0)[3:]).epoch == 8


def test_open_gate_leaves_an_open_gate_open() -> None:
    machine = after(commands.begin_epoch(8 << EPOCH_SHIFT))
    assert after(open_gate(), machine).locks.granting
