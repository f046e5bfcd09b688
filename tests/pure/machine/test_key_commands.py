"""Renewing a key, deleting a prefix and comparing a value, with intents, snapshots, caches and permissions."""

import msgpack
import pytest

from coord._client.remote.subscriptions import KeyMirror
from coord._consensus.machine import command_checks, commands, replies
from coord._consensus.machine.history import Difference, InitialEvents
from coord._consensus.machine.records import KeyChange, KeyRecord
from coord._consensus.machine.sessions import ENDING
from coord._consensus.machine.state_snapshot import nothing, read_state
from coord._consensus.security.permissions import DEFAULT_PERMISSIONS, parse_permissions
from coord._features.calls.config_writes import outcome
from coord.errors import CoordError, QuotaExceeded
from pure.machine.applying import ID, apply, machine_after, spoiled

PUT = commands.put(7, 2, 0, "p/k", b"v")
RENEW, DELETE = commands.renew_key(7, 9, 0, "p/k", 5), commands.delete_prefix(7, 9, 0, "p/")
COMPARE = commands.transaction(7, 9, 0, [commands.compare_value("p/k", b"v")], [])
each = pytest.mark.parametrize("payload", [RENEW, DELETE, COMPARE], ids=commands.kind_of)


@each
def test_not_before_version_2(payload):
    machine = machine_after(PUT, version=1)
    with pytest.raises(CoordError, match="requires all members to run"):
        outcome(apply(machine, payload), machine.store)


@each
def test_no_command_leaves_a_state_that_cannot_be_read_back(payload):
    for command in spoiled(command_checks.decode(payload)):
        machine = machine_after(PUT, msgpack.packb(command))
        assert read_state(machine.capture().chunks()).digest() == machine.state_hash


@each
@pytest.mark.parametrize(
    ("compares", "written", "refused"),
    [
        ([], "p/k", [RENEW, DELETE, COMPARE]),
        ([commands.compare_value("p/k", b"v")], "q", [RENEW, DELETE]),
        ([], "p/new", [DELETE]),
        ([commands.compare_empty("p/e")], "q", []),
    ],
)
def test_intents_hold_their_keys(payload, compares, written, refused):
    intent = commands.commit(7, 3, 0, compares, [commands.put_operation(written, b"w")], ID, [], "m@1")
    assert apply(machine_after(PUT, intent), payload)[0] == (replies.DENIED if payload in refused else replies.OK)


def test_an_intent_that_compares_large_values_fits_a_snapshot():
    value = bytes(16_000)
    intent = commands.commit(7, 3, 0, [commands.compare_value("k", value)] * 128, [], ID, [], "m@1")
    machine = machine_after(commands.put(7, 2, 0, "k", value), intent)
    assert ID in read_state(machine.capture().chunks()).transactions.records


def test_a_renewal_is_not_a_change_even_in_a_snapshot():
    behind, ahead = machine_after(PUT), machine_after(PUT)
    cut = ahead.capture()
    apply(ahead, RENEW)
    assert read_state(cut.chunks()).digest() == behind.state_hash
    assert ahead.take_changes() == behind.take_changes()
    assert behind.store.differences(ahead.store) == []
    for meanwhile in (commands.tick(), commands.renew_key(7, 8, 0, "p/k", 3)):
        difference = Difference(behind.store.freeze(), ahead.store)
        difference.compare(nothing)
        apply(behind, meanwhile)
        difference.settle(behind.store)
        assert difference.take(1) == []


def test_a_key_that_is_renewed_while_a_watch_begins_keeps_its_place():
    machine = machine_after(PUT, commands.put(7, 3, 0, "p/later", b"v"))
    present = InitialEvents(machine.store, "", nothing)
    apply(machine, RENEW)
    assert [change.key for change in present.settle()] == ["p/k", "p/later"]


@pytest.mark.parametrize(("revision", "end"), [(5, 99), (6, 1)])
def test_a_cache_that_is_behind_renews_the_right_revision_later(revision, end):
    mirror = KeyMirror(nothing, pytest.fail)
    mirror.renewed("k", 5, 99)
    mirror.begin([KeyChange("put", "k", KeyRecord(b"v", revision, 1, 1, 0, 1, 0), revision, False)], revision)
    assert mirror.copy.get("k").expires_at == end


def test_too_many_keys_are_not_deleted():
    most = commands.PREFIX_KEYS_MAX
    machine = machine_after(*(commands.put(7, n + 2, n, f"p/{n}" if n else "p", b"v") for n in range(most + 1)))
    with pytest.raises(QuotaExceeded, match="Use a longer prefix"):
        outcome(apply(machine, commands.delete_prefix(7, most + 3, most, "p")), machine.store)
    assert apply(machine, commands.delete_prefix(7, most + 4, most, "p/"))[2] == most


@each
def test_key_commands_need_permission_for_their_keys(payload):
    assert not parse_permissions(["write=p/"]).denies(payload)
    assert parse_permissions(["write=q/", "lock="]).denies(payload)
    assert bool(parse_permissions(["read=p/"]).denies(payload)) == (payload != COMPARE)
    assert bool(parse_permissions(["write=p/k"]).denies(payload)) == (payload == DELETE)


@pytest.mark.parametrize("begins", [b"\x95", b"\x95\xcc", b"\xdc\x00\x05"])
@pytest.mark.parametrize("prefix", [ENDING[:1], ENDING, ENDING + "0"])
def test_only_an_admin_deletes_the_keys_that_end_sessions(begins, prefix):
    payload = begins + commands.delete_prefix(7, 9, 0, prefix)[1:]
    assert "admin" in DEFAULT_PERMISSIONS.denies(payload)
    assert not parse_permissions(["admin"]).denies(payload)
