"""The commands that a full group still accepts, before and from protocol version 3."""

import pytest

from coord._consensus.machine import commands, replies
from coord._consensus.machine.limits import Limits
from coord._consensus.machine.quotas import FREEING_VERSION
from coord._consensus.machine.sessions import ending_key
from coord._consensus.machine.state_snapshot import read_state
from coord._consensus.machine.values import encode_value
from pure.machine.applying import apply, machine_after

TRUE = encode_value(True)
each_limit = pytest.mark.parametrize("limits", [Limits(keys=1), Limits(state_bytes=300)], ids=["keys", "state_bytes"])


def over_the_limit(limits, version=FREEING_VERSION):
    """Return a machine with sessions 7 and 8 whose limits were lowered below its two keys."""
    puts = [commands.put(7, number, 0, f"k{number}", b"1234") for number in (2, 3)]
    return machine_after(*puts, commands.open_session(8, "b~1", 1, 1), commands.set_limits(limits, 0), version=version)


@each_limit
@pytest.mark.parametrize(
    "command",
    [
        commands.put(7, 9, 0, ending_key(8), TRUE),
        commands.put(7, 9, 0, "k2", b"4321"),
        commands.put(7, 9, 0, "k2", b"1"),
        commands.transaction(7, 9, 0, [], [commands.delete_operation("k2"), commands.put_operation("k9", b"1")]),
    ],
    ids=["end a session", "overwrite", "shrink", "replace a key"],
)
def test_writes_that_free_or_need_no_room_are_accepted_from_version_3(limits, command):
    assert apply(over_the_limit(limits), command)[0] == replies.OK
    assert apply(over_the_limit(limits, version=2), command)[0] == replies.QUOTA


@each_limit
@pytest.mark.parametrize(
    ("key", "value"),
    [("new", TRUE), ("8", TRUE), (ending_key(9), TRUE), (ending_key(8) + " ", TRUE), (ending_key(8), bytes(100))],
)
def test_other_new_keys_are_refused(limits, key, value):
    assert apply(over_the_limit(limits), commands.put(7, 9, 0, key, value))[0] == replies.QUOTA


@pytest.mark.parametrize(("version", "left"), [(2, [ending_key(8)]), (3, [])])
def test_the_request_to_end_a_session_is_deleted_with_the_session(version, left):
    machine = machine_after(
        commands.open_session(8, "b~1", 1, 1),
        commands.put(8, 1, 0, "ephemeral", TRUE, True),
        commands.put(7, 2, 0, ending_key(8), TRUE),
        commands.expire_session(8, 1),
        version=version,
    )
    assert machine.store.keys() == left
    assert read_state(machine.capture().chunks()).digest() == machine.state_hash


@pytest.mark.parametrize(
    ("version", "owner", "status"), [(2, "member", replies.QUOTA), (3, "member", replies.OK), (3, "c~1", replies.QUOTA)]
)
def test_max_sessions_refuses_only_clients_from_version_3(version, owner, status):
    machine = over_the_limit(Limits(sessions=2), version)
    assert apply(machine, commands.open_session(9, owner, 1, 1))[0] == status
