"""Holds with a TTL in the replicated state, and how their holders compute the expiry."""

from itertools import permutations

import msgpack
import pytest

from coord._client.lease import HoldLease
from coord._consensus.machine import command_checks, commands, replies
from coord._consensus.machine.state_snapshot import DamagedState, read_state
from coord._consensus.security.permissions import parse_permissions
from coord.options import Options
from pure.machine.applying import HOLD, ID, apply, machine_after, spoiled

RENEW, WAIT = commands.renew_hold(7, 2, 0, "job", 1, 10), commands.acquire(7, 3, 0, "job", ttl=5, delay=3)
each = pytest.mark.parametrize("payload", [RENEW, WAIT], ids=commands.kind_of)


def holders_at(machine, time):
    machine.apply(machine.applied_index + 1, 1, time, commands.tick())
    return [hold.request for hold in machine.locks.holders("job")]


@each
def test_hold_ttls_need_version_2_and_the_lock_permission(payload):
    assert replies.is_too_new(apply(machine_after(version=1), payload))
    assert parse_permissions(["lock=other", "write="]).denies(payload)
    assert not parse_permissions(["lock=job"]).denies(payload)


@each
def test_no_command_leaves_a_state_that_cannot_be_read_back(payload):
    for command in spoiled(command_checks.decode(payload)):
        machine = machine_after(msgpack.packb(command))
        assert read_state(machine.capture().chunks()).digest() == machine.state_hash


def test_only_its_session_renews_a_hold_and_only_by_its_name():
    machine = machine_after(WAIT, commands.open_session(8, "b", 1, 1))
    for sequence, (session, name, request) in enumerate([(8, "job", 1), (7, "other", 1), (7, "job", 3)], 4):
        assert apply(machine, commands.renew_hold(session, sequence, 0, name, request, 1)) == replies.NOT_HELD_REPLY


def test_a_ttl_counts_from_the_grant_and_a_lock_delay_follows_even_after_a_snapshot():
    machine, restored = machine_after(RENEW, WAIT, commands.acquire(7, 4, 0, "job")), machine_after()
    restored.restore(machine.capture().chunks())
    for one in (machine, restored):
        for due, before, after in [(10, [1], [3]), (15, [3], []), (18, [], [4])]:
            assert (one.next_due(), holders_at(one, due - 1), holders_at(one, due)) == (due, before, after)
        assert one.sessions[7].requests == {4: "job"}
    assert machine.state_hash == restored.state_hash


def test_damage_to_any_field_is_found():
    head, frame = machine_after(RENEW, WAIT).capture().chunks()
    rows = msgpack.unpackb(frame[4:], use_list=False)
    for ending in [*spoiled(rows[-2:]), rows[-1:], (rows[-2], ("ttl", 7, 3, 6, 3, 0))]:
        body = msgpack.packb(rows[:-2] + ending)
        with pytest.raises(DamagedState):
            read_state([head, len(body).to_bytes(4, "little"), body])


def test_nothing_is_left_of_a_closed_session():
    machine = machine_after(RENEW, WAIT, commands.close_session(7, 4, 0))
    assert (machine.next_due(), machine.locks.digest()) == (None, 0)


def test_a_pin_keeps_the_lock_beyond_the_ttl():
    machine = machine_after(RENEW, WAIT, commands.commit(7, 4, 0, [HOLD], [], ID, ["p@1"], ""))
    assert holders_at(machine, 100) == []
    apply(machine, commands.acknowledge(7, 5, 0, [(ID, "p@1")]))
    assert holders_at(machine, 104) == [3]


@pytest.mark.parametrize("ttls", list(permutations([5, 20, 40])))
def test_the_holders_lease_ends_before_the_hold_for_any_order_of_renewals(ttls):
    for steps in sorted(set(permutations([0, 0, 1, 1, 2, 2]))):
        machine, lease = machine_after(RENEW), HoldLease(10, 0, Options())
        renewals = [lease.send(ttl, 0) for ttl in ttls]
        for place, number in enumerate(steps):
            if number in steps[:place]:
                lease.answered(renewals[number], True)
            else:
                apply(machine, commands.renew_hold(7, 3 + number, 0, "job", 1, ttls[number]))
            assert lease.until < machine.next_due()
        assert lease.until == renewals[-1].until


def test_a_refused_renewal_changes_nothing():
    lease = HoldLease(float("inf"), 0, Options())
    lease.answered(lease.send(1, 0), False)
    assert lease.until == lease.ttl == float("inf")
