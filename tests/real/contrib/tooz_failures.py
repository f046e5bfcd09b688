"""The scenarios of `test_tooz.py` in which a call fails. They share one group, and each has its own names."""

from contextlib import AbstractContextManager
from typing import Any
from unittest import mock

import pytest
from tooz import ToozError, coordination

import coord
from coord._features.locks.hold_state import state_of
from coord.contrib.tooz import translated
from support.waiting import MAX_WAIT, until


def failing_writes(driver: Any) -> AbstractContextManager[Any]:
    failure = mock.Mock(side_effect=coord.Unavailable("no response"))
    return mock.patch.multiple(type(driver.client.config), transaction=failure, delete=failure)


def elect(driver: Any, name: bytes) -> None:
    """Run the election until `driver` has won it. It does not run for that election afterwards."""
    elected: list[Any] = []
    if name not in driver.get_groups().get():
        driver.create_group(name).get()
    driver.watch_elected_as_leader(name, elected.append)
    until(lambda: driver.run_elect_coordinator() or elected, "the election")
    driver.unwatch_elected_as_leader(name, elected.append)


def each_mistake_with_a_group_has_its_exception(one: Any, other: Any) -> None:
    one.create_group(b"joined").get()
    one.join_group(b"joined", "first").get()
    for error, result in [
        (coordination.GroupAlreadyExist, other.create_group(b"joined")),
        (coordination.GroupNotEmpty, other.delete_group(b"joined")),
        (coordination.GroupNotCreated, other.delete_group(b"missing")),
        (coordination.GroupNotCreated, other.join_group(b"missing")),
        (coordination.GroupNotCreated, other.get_members(b"missing")),
        (coordination.MemberAlreadyExist, one.join_group(b"joined", "second")),
        (coordination.MemberNotJoined, other.leave_group(b"joined")),
        (coordination.MemberNotJoined, other.update_capabilities(b"joined", "third")),
        (coordination.MemberNotJoined, other.get_member_capabilities(b"joined", b"other")),
    ]:
        with pytest.raises(error):
            result.get(MAX_WAIT)
    assert other.get_members_with_capabilities(b"joined").get() == {b"one": "first"}


def an_update_of_capabilities_is_repeated_after_a_conflict(one: Any, other: Any) -> None:
    one.create_group(b"updated").get()
    one.join_group(b"updated", "first").get()
    config = one.client.config
    stale = config.entry("tooz/updated/one")
    one.update_capabilities(b"updated", "second").get()
    with mock.patch.object(type(config), "entry", side_effect=[stale, config.entry("tooz/updated/one")]):
        one.update_capabilities(b"updated", "third").get()
    assert other.get_member_capabilities(b"updated", b"one").get() == "third"


def a_leader_that_cannot_announce_itself_does_not_block_the_election(one: Any, other: Any) -> None:
    elected: list[Any] = []
    one.create_group(b"announced").get()
    one.watch_elected_as_leader(b"announced", elected.append)
    with failing_writes(one), pytest.raises(coordination.ToozConnectionError):
        one.run_elect_coordinator()
    one.unwatch_elected_as_leader(b"announced", elected.append)
    elect(other, b"announced")
    assert not elected


def a_leader_can_stand_down_after_a_failed_attempt(one: Any, other: Any) -> None:
    assert not one.stand_down_group_leader(b"retried")
    elect(one, b"retried")
    with failing_writes(one), pytest.raises(coordination.ToozConnectionError):
        one.stand_down_group_leader(b"retried")
    assert one.stand_down_group_leader(b"retried")
    assert other.get_leader(b"retried").get() is None
    elect(other, b"retried")


def a_leader_that_stands_down_during_an_outage_does_not_keep_the_lock(one: Any, other: Any) -> None:
    elect(one, b"outage")
    with mock.patch.object(coord.Hold, "held", return_value=False):  # the lease has run out, but will recover
        assert not one.stand_down_group_leader(b"outage")
    elect(other, b"outage")


def a_former_leader_does_not_delete_the_name_of_its_successor(one: Any, other: Any) -> None:
    elect(one, b"succeeded")
    one._leading[b"succeeded"].release()
    elect(other, b"succeeded")
    # The process was paused after its check of the lease.
    with mock.patch.object(coord.Hold, "held", return_value=True), pytest.raises(ToozError):
        one.stand_down_group_leader(b"succeeded")
    assert other.get_leader(b"succeeded").get() == b"other"


def a_lock_that_is_broken_during_the_wait_is_requested_again(one: Any, other: Any) -> None:
    lock = one.get_lock(b"broken")
    assert not lock.break_()
    one.client.config["tooz-broken/broken"] = 1
    with mock.patch.object(lock, "_broken", side_effect=[0, 1, 1, 1]):
        assert lock.acquire()
    assert not other.get_lock(b"broken").acquire(blocking=False)
    assert not one.client.lock("tooz/0/broken").locked()
    assert lock.release()


def the_release_of_a_lock_that_is_not_held_returns_false(one: Any, other: Any) -> None:
    lock = one.get_lock(b"lost")
    assert not lock.release()
    assert lock.acquire()
    state_of(lock._holds[0][0]).withdraw_or_release()
    assert not lock.is_still_owner() and not lock.release()


def a_failed_release_does_not_hide_why_a_lock_was_given_up(one: Any, other: Any) -> None:
    lock, release = one.get_lock(b"hidden"), coord.Hold.release

    def release_and_fail(hold: coord.Hold) -> None:
        release(hold)
        raise coord.OutcomeUnknown("no response")

    with (
        mock.patch.object(lock, "_broken", side_effect=[0, KeyboardInterrupt]),
        mock.patch.object(coord.Hold, "release", release_and_fail),
        pytest.raises(KeyboardInterrupt),
    ):
        lock.acquire()
    assert not one.client.lock("tooz/0/hidden").locked()


def each_kind_of_error_is_translated(one: Any, other: Any) -> None:
    for error, expected in {
        coord.AuthenticationError: coordination.ToozConnectionError,
        coord.ClosedError: coordination.ToozConnectionError,
        coord.IdentityError: coordination.ToozConnectionError,
        coord.Unavailable: coordination.ToozConnectionError,
        coord.LockTimeout: coordination.OperationTimedOut,
        coord.OutcomeUnknown: coordination.OperationTimedOut,
        coord.QuotaExceeded: ToozError,
    }.items():
        with pytest.raises(ToozError, match="the reason") as caught, translated():
            raise error("the reason")
        assert (caught.type, type(caught.value.cause)) == (expected, error)
    with failing_writes(one), pytest.raises(coordination.ToozConnectionError):
        one.leave_group(b"missing").get()  # this call fails on the driver's executor


SCENARIOS = (
    each_mistake_with_a_group_has_its_exception,
    an_update_of_capabilities_is_repeated_after_a_conflict,
    a_leader_that_cannot_announce_itself_does_not_block_the_election,
    a_leader_can_stand_down_after_a_failed_attempt,
    a_leader_that_stands_down_during_an_outage_does_not_keep_the_lock,
    a_former_leader_does_not_delete_the_name_of_its_successor,
    a_lock_that_is_broken_during_the_wait_is_requested_again,
    the_release_of_a_lock_that_is_not_held_returns_false,
    a_failed_release_does_not_hide_why_a_lock_was_given_up,
    each_kind_of_error_is_translated,
)
