"""The lock commands, one rule at a time. `test_lock_table` checks their combinations."""

from collections.abc import Callable
from typing import Any

import pytest

from coord._consensus.machine import commands, replies
from coord._consensus.machine.cluster_clock import TIME_MAX
from coord._consensus.machine.commands import EPOCH_MAX, WINDOW
from coord._consensus.machine.limits import Limits
from coord._consensus.machine.lock_table import CHANGED, GONE, NEW_HOLD
from coord._consensus.machine.state_machine import TICK_LOCKS_MAX, Machine
from pure.machine.lock_scenarios import EPOCH, TERM, A, B, C, Locks


@pytest.fixture
def locks() -> Locks:
    """Sessions A, B and C are open, and there is an epoch."""
    return Locks()


# ---------------------------------------------------------------------------------------------------------------------
# Grants, tokens, the epoch.


def test_a_free_lock_is_granted_in_the_entry_that_requests_it(locks: Locks) -> None:
    request, reply = locks.ask(A, delay=3, value=b"host 1")
    assert reply == (replies.GRANTED, locks.token(), 0)
    held = locks.machine.locks.hold(A, request)
    assert held == ("l", A, request, "owner 7", False, 0, locks.token(), 3, b"host 1", 1000, locks.index)
    assert locks.machine.locks.holders("l") == [held]
    assert locks.events() == [(NEW_HOLD, "l", A, request)]


def test_a_request_for_a_held_lock_waits_and_is_granted_on_release(locks: Locks) -> None:
    first = locks.hold(A)
    second = locks.wait(B, delay=4, value=b"v", priority=2)
    asked = locks.index
    locks.events()
    waiting = locks.machine.locks.waiting(B, second)
    assert waiting == ("l", B, second, "owner 8", False, 2, 4, b"v", 1000, asked)
    assert locks.machine.locks.hold(B, second) is None
    locks.now = 1500
    assert locks.release(A, first) == (replies.OK, locks.index, 1)
    assert locks.machine.locks.waiting(B, second) is None
    held = locks.machine.locks.hold(B, second)
    assert held == ("l", B, second, "owner 8", False, 0, locks.token(), 4, b"v", 1500, locks.index)
    assert locks.events() == [(GONE, "l", A, first), (NEW_HOLD, "l", B, second)]


def test_two_requests_of_one_session_exclude_each_other(locks: Locks) -> None:
    first = locks.hold(A)
    second = locks.wait(A)
    locks.release(A, first)
    assert locks.held_by() == [(A, second)]


def test_an_unused_lock_is_removed_but_its_tokens_keep_increasing(locks: Locks) -> None:
    tokens = []
    for _ in range(3):
        request, reply = locks.ask(A)
        tokens.append(reply[1])
        assert locks.machine.locks.names() == ["l"]
        locks.release(A, request)
        assert locks.machine.locks.names() == []
        assert locks.machine.locks.permits("l") == 0
    assert tokens == sorted(set(tokens))


def test_nothing_is_granted_before_there_is_an_epoch_and_everything_is_served_with_it() -> None:
    locks = Locks(epoch=0)
    assert locks.machine.epoch == 0
    assert locks.ask(A, wait=False)[1] == (replies.DENIED, "")
    assert locks.machine.locks.names() == []
    waiting = {name: locks.wait(A, name) for name in ("b", "a", "c")}
    behind = locks.wait(B, "a")
    locks.events()
    assert locks.apply(commands.set_epoch(EPOCH)) is None
    assert locks.machine.epoch == EPOCH
    assert locks.events() == [(NEW_HOLD, name, A, waiting[name]) for name in ("a", "b", "c")]
    assert {locks.machine.locks.holders(name)[0].token for name in waiting} == {locks.token()}
    assert locks.waiting("a") == [(B, behind)]


def test_the_epoch_only_rises_and_prefixes_every_token(locks: Locks) -> None:
    for epoch in (EPOCH, EPOCH - 1, 1):
        locks.apply(commands.set_epoch(epoch))
        assert locks.machine.epoch == EPOCH
    first, reply = locks.ask(A)
    old_token = reply[1]
    locks.apply(commands.set_epoch(EPOCH_MAX))
    assert locks.held_by() == [(A, first)], "raising the epoch took a lock away"
    locks.release(A, first)
    _, reply = locks.ask(B)
    assert reply == (replies.GRANTED, locks.token(epoch=EPOCH_MAX), 0)
    assert old_token < reply[1] < 1 << 63


def test_a_duplicate_gets_the_original_reply_and_has_no_effect(locks: Locks) -> None:
    sender = locks.sender(A)
    payload = commands.acquire(*sender, "l")
    granted = locks.apply(payload)
    assert locks.apply(payload) == granted
    late = commands.acquire(*locks.sender(B), "l")
    assert locks.reply(late) == (replies.WAITING,)
    locks.release(A, sender[1])
    # The request has been granted since, but its duplicate still gets the original reply.
    assert locks.reply(late) == (replies.WAITING,)
    assert locks.apply(payload) == granted
    assert locks.held_by() == [(B, 1)]
    assert locks.waiting() == []


def test_lock_commands_without_a_session_have_no_effect(locks: Locks) -> None:
    request = locks.hold(A)
    token = locks.token()
    locks.events()
    for payload in (
        commands.acquire(55, 1, 0, "l"),
        commands.release(55, 1, 0, "l", request, token),
        commands.cancel(55, 1, 0, "l", request),
        commands.set_value(55, 1, 0, "l", request, token, b""),
        commands.downgrade(55, 1, 0, "l", request, token),
    ):
        assert locks.apply(payload) == (55, 1, (replies.SESSION_ENDED,))
    assert locks.events() == []


# ---------------------------------------------------------------------------------------------------------------------
# The queue.


def test_requests_are_served_in_the_order_in_which_they_came(locks: Locks) -> None:
    holder = (A, locks.hold(A))
    queue = [(session, locks.wait(session)) for session in (B, C, A, B)]
    assert locks.waiting() == queue
    for following in queue:
        locks.release(*holder)
        assert locks.held_by() == [following]
        holder = following


def test_a_higher_priority_goes_before_all_lower_ones_and_behind_its_equals(locks: Locks) -> None:
    locks.hold(A)
    low = locks.wait(A, priority=-1)
    middle = locks.wait(B)
    high = locks.wait(C, priority=7)
    middle_too = locks.wait(C)
    high_too = locks.wait(B, priority=7)
    assert locks.waiting() == [(C, high), (B, high_too), (B, middle), (C, middle_too), (A, low)]


def test_a_nonblocking_request_gets_only_a_free_lock_and_never_overtakes_waiters(locks: Locks) -> None:
    holder = locks.hold(A, wait=False)
    assert locks.ask(B, wait=False)[1] == (replies.DENIED, "owner 7")
    locks.downgrade(A, holder)
    waiting = locks.wait(B)
    # This request could share the lock, but another request is waiting.
    assert locks.ask(C, wait=False, shared=True)[1] == (replies.DENIED, "owner 7")
    locks.cancel(B, waiting)
    assert locks.ask(C, wait=False, shared=True)[1][0] == replies.GRANTED
    assert locks.waiting() == []
    assert len(locks.machine.sessions[B].requests) == 0


def test_a_denied_request_leaves_no_state(locks: Locks) -> None:
    locks.hold(A)
    before = locks.machine.locks.digest()
    locks.events()
    request, reply = locks.ask(B, wait=False)
    assert reply == (replies.DENIED, "owner 7")
    assert locks.machine.locks.digest() == before
    assert locks.events() == []
    assert locks.machine.locks.waiting(B, request) is None
    assert locks.machine.sessions[B].requests == {}


def test_a_denial_names_the_oldest_holder(locks: Locks) -> None:
    first = locks.hold(C, permits=2)
    locks.hold(A, permits=2)
    assert locks.ask(B, permits=2, wait=False)[1] == (replies.DENIED, "owner 9")
    locks.release(C, first)
    locks.hold(C, permits=2)
    assert locks.ask(B, permits=2, wait=False)[1] == (replies.DENIED, "owner 7")


def test_the_queue_limit_counts_only_requests_that_must_wait() -> None:
    locks = Locks(Limits(waiters=2))
    locks.hold(A)
    waiting = locks.wait(B)
    locks.wait(C)
    assert locks.ask(A)[1] == (replies.QUEUE_FULL, 2)
    assert locks.ask(A, wait=False)[1] == (replies.DENIED, "owner 7")
    locks.hold(B, "another")
    locks.wait(A, "another")
    locks.cancel(B, waiting)
    locks.wait(A)


def test_a_queue_limit_of_zero_allows_no_waiters() -> None:
    locks = Locks(Limits(waiters=0))
    locks.hold(A)
    assert locks.ask(B)[1] == (replies.QUEUE_FULL, 0)
    assert locks.ask(B, "free")[1][0] == replies.GRANTED


def test_holders_and_waiters_together_have_a_limit() -> None:
    locks = Locks(Limits(lock_requests=3))
    first = locks.hold(A, "a")
    locks.wait(B, "a")
    locks.hold(C, "c")
    before = locks.machine.locks.digest()
    for name in ("a", "c", "free"):
        assert locks.ask(B, name)[1] == (replies.QUOTA, "lock_requests", 3)
    assert locks.ask(B, "free", wait=False)[1] == (replies.QUOTA, "lock_requests", 3)
    assert locks.machine.locks.digest() == before
    assert locks.machine.locks.names() == ["a", "c"]
    locks.release(A, first, "a")
    locks.hold(A, "free")


def test_over_the_limits_only_releases_and_cancels_are_accepted(locks: Locks) -> None:
    first = locks.hold(A)
    second = locks.wait(B)
    third = locks.wait(C)
    locks.apply(commands.set_limits(Limits(lock_requests=1, waiters=0), 0))
    assert locks.ask(A)[1] == (replies.QUEUE_FULL, 0)
    assert locks.ask(A, "free")[1] == (replies.QUOTA, "lock_requests", 1)
    assert locks.cancel(C, third) == (replies.OK, locks.index, 1)
    assert locks.release(A, first) == (replies.OK, locks.index, 1)
    assert locks.held_by() == [(B, second)]


def test_the_duplicate_of_a_denied_request_is_denied_too(locks: Locks) -> None:
    first = locks.hold(A)
    sender = locks.sender(B)
    payload = commands.acquire(*sender, "l", wait=False)
    refused = locks.apply(payload)
    locks.release(A, first)
    assert locks.apply(payload) == refused == (B, sender[1], (replies.DENIED, "owner 7"))
    assert locks.machine.locks.names() == []


# ---------------------------------------------------------------------------------------------------------------------
# Sharing.


def test_shared_holders_have_one_token(locks: Locks) -> None:
    first, reply = locks.ask(A, shared=True)
    assert reply == (replies.GRANTED, locks.token(), 0)
    second, joined = locks.ask(B, shared=True)
    assert joined == reply
    # The first holder leaves. A new shared holder still gets the same token.
    locks.release(A, first)
    assert locks.ask(C, shared=True)[1] == reply
    assert [hold.token for hold in locks.machine.locks.holders("l")] == [reply[1]] * 2
    assert locks.held_by()[0] == (B, second)


def test_a_new_group_of_shared_holders_has_a_new_token(locks: Locks) -> None:
    first, old = locks.ask(A, shared=True)
    locks.release(A, first)
    _, new = locks.ask(A, shared=True)
    assert new[1] > old[1]


def test_a_shared_holder_that_joins_in_a_new_epoch_gets_the_existing_token(locks: Locks) -> None:
    """A greater token would fence the existing readers out of the resource."""
    _, reply = locks.ask(A, shared=True)
    locks.apply(commands.set_epoch(EPOCH + 1))
    assert locks.ask(B, shared=True)[1] == reply


def test_readers_behind_a_waiting_writer_wait_and_are_then_granted_together(locks: Locks) -> None:
    reader = locks.hold(A, shared=True)
    writer = locks.wait(B)
    behind = [(C, locks.wait(C, shared=True)), (A, locks.wait(A, shared=True))]
    last = locks.wait(C)
    locks.release(A, reader)
    assert locks.held_by() == [(B, writer)]
    locks.events()
    locks.release(B, writer)
    assert locks.held_by() == behind
    assert locks.waiting() == [(C, last)]
    assert {hold.token for hold in locks.machine.locks.holders("l")} == {locks.token()}
    for session, request in behind:
        assert locks.waiting() == [(C, last)]
        locks.release(session, request)
    assert locks.held_by() == [(C, last)]


def test_a_reader_with_priority_joins_before_a_waiting_writer(locks: Locks) -> None:
    locks.hold(A, shared=True)
    locks.wait(B)
    locks.hold(C, shared=True, priority=1)


def test_a_shared_request_with_several_permits_is_invalid(locks: Locks) -> None:
    assert locks.ask(A, shared=True, permits=2)[1] == (replies.BAD_COMMAND, "invalid number of permits")


# ---------------------------------------------------------------------------------------------------------------------
# Semaphores.


def test_permits_have_numbers_and_the_lowest_free_one_is_given(locks: Locks) -> None:
    requests = []
    for slot in range(3):
        request, reply = locks.ask(A, permits=3)
        assert reply == (replies.GRANTED, locks.token(), slot)
        requests.append(request)
    waiting = [locks.wait(B, permits=3) for _ in range(2)]
    locks.release(A, requests[1])
    assert locks.machine.locks.hold(B, waiting[0])[5:7] == (1, locks.token())
    locks.release(A, requests[2])
    locks.release(A, requests[0])
    held = locks.machine.locks.hold(B, waiting[1])
    assert held is not None
    assert held.slot == 2
    assert locks.ask(C, permits=3)[1][2] == 0


def test_all_requests_must_have_the_same_permits_until_the_lock_is_removed(locks: Locks) -> None:
    request = locks.hold(A, permits=2)
    before = locks.machine.locks.digest()
    for options in ({}, {"permits": 3}, {"permits": 3, "wait": False}, {"shared": True}, {"permits": 1000}):
        assert locks.ask(B, **options)[1] == (replies.PERMITS_DIFFER, 2)
    assert locks.machine.locks.digest() == before
    locks.release(A, request)
    locks.hold(B, permits=3)


def test_the_maximum_number_of_permits_works(locks: Locks) -> None:
    for slot in range(commands.PERMITS_MAX):
        sender = A, slot + 1, slot
        assert locks.reply(commands.acquire(*sender, "l", permits=1000)) == (replies.GRANTED, locks.token(), slot)
    locks.wait(B, permits=1000)


# ---------------------------------------------------------------------------------------------------------------------
# Release, cancel.


def test_only_the_holder_with_its_token_releases(locks: Locks) -> None:
    request = locks.hold(A)
    token = locks.token()
    waiting = locks.wait(B)
    locks.events()
    for payload in (
        commands.release(*locks.sender(A), "l", request, token + 1),
        commands.release(*locks.sender(A), "l", request, 1),
        commands.release(*locks.sender(A), "l", request + 1, token),
        commands.release(*locks.sender(A), "other", request, token),
        commands.release(*locks.sender(B), "l", request, token),
        commands.release(*locks.sender(B), "l", waiting, token),
    ):
        assert locks.reply(payload) == (replies.NOT_HELD,)
    assert locks.held_by() == [(A, request)]
    assert locks.waiting() == [(B, waiting)]
    assert locks.events() == []
    assert locks.release(A, request) == (replies.OK, locks.index, 1)
    assert locks.release(A, request, token=token) == (replies.NOT_HELD,)


def test_a_late_duplicate_of_a_release_does_not_free_a_newer_hold(locks: Locks) -> None:
    request = locks.hold(A)
    payload = commands.release(*locks.sender(A), "l", request, locks.token())
    released = locks.apply(payload)
    newer = locks.hold(A)
    assert locks.apply(payload) == released
    assert locks.held_by() == [(A, newer)]


def test_a_successor_is_served_before_all_waiters(locks: Locks) -> None:
    holder = locks.hold(A)
    first = locks.wait(B, priority=1)
    successor = locks.wait(C)
    later = locks.wait(C)
    locks.release(A, holder, successor="owner 9")
    assert locks.held_by() == [(C, successor)]
    assert locks.waiting() == [(B, first), (C, later)]


@pytest.mark.parametrize("successor", ["nobody", "owner 7", ""])
def test_a_successor_that_is_not_waiting_changes_nothing(locks: Locks, successor: str) -> None:
    holder = locks.hold(A)
    waiting = [(session, locks.wait(session)) for session in (B, C)]
    assert locks.release(A, holder, successor=successor) == (replies.OK, locks.index, 1)
    assert [locks.held_by()[0], *locks.waiting()] == waiting


def test_a_blocked_successor_moves_to_the_head_of_the_queue(locks: Locks) -> None:
    first, _ = locks.hold(A, shared=True), locks.hold(A, shared=True)
    writers = [locks.wait(B), locks.wait(C)]
    locks.release(A, first, successor="owner 9")
    assert locks.waiting() == [(C, writers[1]), (B, writers[0])]
    # A later request queues behind those of its own priority, and before lower ones.
    last = locks.wait(A)
    urgent = locks.wait(A, priority=1)
    assert locks.waiting() == [(A, urgent), (C, writers[1]), (B, writers[0]), (A, last)]


def test_cancelling_a_blocking_waiter_lets_the_next_one_in(locks: Locks) -> None:
    holder = locks.hold(A, shared=True)
    writer = locks.wait(B)
    reader = locks.wait(C, shared=True)
    locks.events()
    assert locks.cancel(B, writer) == (replies.OK, locks.index, 1)
    assert locks.held_by() == [(A, holder), (C, reader)]
    assert locks.events() == [(GONE, "l", B, writer), (NEW_HOLD, "l", C, reader)]


def test_a_cancelled_holder_gives_the_lock_to_the_next_without_delay(locks: Locks) -> None:
    holder = locks.hold(A, delay=1000)
    waiting = locks.wait(B)
    assert locks.cancel(A, holder) == (replies.OK, locks.index, 1)
    assert locks.held_by() == [(B, waiting)]
    assert locks.machine.locks.delayed("l") == {}


def test_cancelling_an_unknown_request_reports_no_change(locks: Locks) -> None:
    holder = locks.hold(A)
    assert locks.cancel(A, holder, "other") == (replies.OK, locks.index, 0)
    assert locks.cancel(B, holder) == (replies.OK, locks.index, 0)
    assert locks.held_by() == [(A, holder)]
    locks.cancel(A, holder)
    assert locks.cancel(A, holder) == (replies.OK, locks.index, 0)


def test_an_acquire_that_arrives_after_its_cancel_has_no_effect(locks: Locks) -> None:
    asking = commands.acquire(A, 1, 0, "l")
    assert locks.reply(commands.cancel(A, 2, 0, "l", 1)) == (replies.OK, locks.index, 0)
    for _ in range(2):
        assert locks.apply(asking) == (A, 1, (replies.CANCELLED,))
    assert locks.machine.locks.names() == []
    assert locks.machine.sessions[A].requests == {}
    # Any other command with that sequence number is cancelled too.
    assert locks.reply(commands.put(A, 1, 0, "k", b"")) == (replies.CANCELLED,)


def test_a_cancel_does_not_change_a_reply_that_was_given(locks: Locks) -> None:
    asking = commands.acquire(A, 1, 0, "l")
    granted = locks.apply(asking)
    locks.apply(commands.cancel(A, 2, 0, "l", 1))
    assert locks.apply(asking) == granted
    assert locks.held_by() == []


def test_cancelling_an_acknowledged_request_stores_no_reply(locks: Locks) -> None:
    locks.apply(commands.put(A, 5, 4, "k", b""))
    for request in (3, 4):
        locks.apply(commands.cancel(A, request + 3, 4, "l", request))
    assert sorted(locks.machine.sessions[A].replies) == [5, 6, 7]
    assert locks.reply(commands.acquire(A, 4, 3, "l")) == (replies.STALE,)


def test_cancels_cannot_make_a_session_remember_more_than_its_window(locks: Locks) -> None:
    for low_water in range(0, 3 * WINDOW, WINDOW // 2):
        far = [low_water + 1, low_water + WINDOW, low_water + WINDOW + 1, 1 << 50, commands.SIGNED_MAX]
        for sequence, request in enumerate(far, low_water + 10):
            locks.apply(commands.cancel(A, sequence, low_water, "l", request))
    replies_of_a = locks.machine.sessions[A].replies
    low = locks.machine.sessions[A].low_water
    assert all(low < sequence <= low + WINDOW for sequence in replies_of_a), sorted(replies_of_a)
    assert replies_of_a[low + WINDOW] == (replies.CANCELLED,)
    restored = Machine()
    restored.restore(locks.machine.capture().chunks())
    assert restored.state_hash == locks.machine.state_hash


def test_a_cancel_that_names_itself_gets_a_normal_reply(locks: Locks) -> None:
    payload = commands.cancel(A, 1, 0, "l", 1)
    assert locks.reply(payload) == (replies.OK, locks.index, 0)
    assert locks.reply(payload) == (replies.OK, locks.index - 1, 0)


# ---------------------------------------------------------------------------------------------------------------------
# Value, downgrade, compare.


def test_set_value_changes_only_the_value(locks: Locks) -> None:
    request = locks.hold(A, value=b"old")
    before = locks.machine.locks.hold(A, request)
    assert before is not None
    locks.events()
    assert locks.set_value(A, request, b"new") == (replies.OK, locks.index, 1)
    assert locks.machine.locks.hold(A, request) == before._replace(value=b"new")
    assert locks.machine.locks.holders("l") == [before._replace(value=b"new")]
    assert locks.events() == [(CHANGED, "l", A, request)]


def test_only_the_holder_with_its_token_sets_the_value_or_downgrades(locks: Locks) -> None:
    request = locks.hold(A)
    token = locks.token()
    waiting = locks.wait(B)
    locks.events()
    for session, number, name, given in (
        (A, request, "l", token + 1),
        (A, request, "m", token),
        (A, request + 1, "l", token),
        (B, request, "l", token),
        (B, waiting, "l", token),
    ):
        assert locks.set_value(session, number, b"x", name, given) == (replies.NOT_HELD,)
        assert locks.downgrade(session, number, name, given) == (replies.NOT_HELD,)
    assert locks.events() == []
    assert locks.machine.locks.holders("l")[0].value == b""


def test_a_downgrade_has_a_new_token_and_admits_shared_waiters(locks: Locks) -> None:
    request, granted = locks.ask(A)
    since = locks.index
    readers = [(B, locks.wait(B, shared=True)), (C, locks.wait(C, shared=True))]
    writer = locks.wait(B)
    locks.events()
    locks.now = 2000
    assert locks.downgrade(A, request) == (replies.GRANTED, locks.token(), 0)
    assert locks.token() > granted[1]
    assert locks.held_by() == [(A, request), *readers]
    assert {hold.token for hold in locks.machine.locks.holders("l")} == {locks.token()}
    assert locks.waiting() == [(B, writer)]
    assert locks.events() == [(CHANGED, "l", A, request), *((NEW_HOLD, "l", *reader) for reader in readers)]
    held = locks.machine.locks.hold(A, request)
    assert held is not None
    assert (held.granted, held.granted_at) == (since, 1000), "a downgrade keeps the time of the grant"
    # The old token is no longer valid.
    assert locks.release(A, request, token=granted[1]) == (replies.NOT_HELD,)


def test_a_shared_hold_or_a_semaphore_cannot_be_downgraded(locks: Locks) -> None:
    shared = locks.hold(A, "shared", shared=True)
    many = locks.hold(A, "many", permits=2)
    assert locks.downgrade(A, shared, "shared") == (replies.NOT_HELD,)
    assert locks.downgrade(A, many, "many") == (replies.NOT_HELD,)


def test_a_transaction_conditional_on_a_hold_succeeds_only_while_it_is_held(locks: Locks) -> None:
    request = locks.hold(A)
    token = locks.token()
    condition = commands.compare_hold("l", A, request, token)
    write = [commands.put_operation("k", b"v")]

    def attempt(session: int, *compares: Any) -> Any:
        return locks.reply(commands.transaction(*locks.sender(session), compares, write))

    # Any session may use the hold as a condition.
    assert attempt(A, condition) == (replies.OK, locks.index, 1)
    assert attempt(B, condition) == (replies.OK, locks.index, 1)
    wrong = [
        commands.compare_hold("m", A, request, token),
        commands.compare_hold("l", B, request, token),
        commands.compare_hold("l", A, request + 1, token),
        commands.compare_hold("l", A, request, token + 1),
        commands.compare_hold("l", A, request, token - 1),
    ]
    before = locks.machine.store.digest()
    for compare in wrong:
        assert attempt(A, condition, compare) == (replies.HOLD_GONE, compare[1])
    # The first compare that fails is the answer.
    conflict = attempt(A, commands.compare_revision("k", 1), wrong[0])
    assert conflict[0] == replies.CONFLICT
    assert attempt(A, wrong[0], commands.compare_revision("k", 1)) == (replies.HOLD_GONE, "m")
    locks.release(A, request)
    assert attempt(A, condition) == (replies.HOLD_GONE, "l")
    assert locks.machine.store.digest() == before


def test_a_refused_condition_is_remembered_and_kept_in_snapshots(locks: Locks) -> None:
    payload = commands.transaction(*locks.sender(A), [commands.compare_hold("l", A, 99, 1)], [])
    assert locks.reply(payload) == (replies.HOLD_GONE, "l")
    restored = Machine()
    restored.restore(locks.machine.capture().chunks())
    assert restored.apply(locks.index + 1, TERM, 0, payload) == (A, 1, (replies.HOLD_GONE, "l"))


# ---------------------------------------------------------------------------------------------------------------------
# Ended sessions and the lock-delay.

ENDS: dict[str, Callable[[Locks], Any]] = {
    "closed": lambda locks: locks.apply(commands.close_session(*locks.sender(A))),
    "expired": lambda locks: locks.expire(A),
    "superseded": lambda locks: locks.open(70, "owner 7"),
    "superseded, gone": lambda locks: locks.open(70, "owner 7", gone=True),
}


@pytest.mark.parametrize("how", ENDS)
def test_ending_a_session_removes_its_requests_and_serves_its_locks_in_name_order(locks: Locks, how: str) -> None:
    held = {name: locks.hold(A, name) for name in ("c", "a")}
    shared = locks.hold(B, "b", shared=True)
    in_the_way = locks.wait(A, "b")
    gone_too = locks.wait(A, "a")
    granted = {name: locks.wait(C, name, shared=name == "b") for name in ("b", "c", "a")}
    locks.events()
    ENDS[how](locks)
    gone = {(GONE, "c", A, held["c"]), (GONE, "a", A, held["a"]), (GONE, "b", A, in_the_way), (GONE, "a", A, gone_too)}
    events = locks.events()
    assert set(events[:4]) == gone
    assert events[4:] == [(NEW_HOLD, name, C, granted[name]) for name in ("a", "b", "c")]
    assert locks.held_by("b") == [(B, shared), (C, granted["b"])]
    assert {hold.granted for name in "ac" for hold in locks.machine.locks.holders(name)} == {locks.index}
    assert A not in locks.machine.sessions


@pytest.mark.parametrize("how", ENDS)
def test_only_a_holder_that_may_still_be_working_leaves_a_lock_delay(locks: Locks, how: str) -> None:
    locks.hold(A, "x", delay=50)
    locks.hold(A, "s", delay=50, shared=True)
    locks.hold(A, "none")
    locks.wait(A, "x", delay=60)
    locks.now = 2000
    ENDS[how](locks)
    if how in ("expired", "superseded"):
        assert locks.machine.locks.delayed("x") == {0: (2050, 2050, "owner 7")}
        assert locks.machine.locks.delayed("s") == {0: (2050, 0, "owner 7")}
        assert locks.machine.locks.names() == ["s", "x"]
        assert locks.machine.next_due() == 2050
    else:
        assert locks.machine.locks.names() == []
        assert locks.machine.next_due() is None


def test_a_lost_exclusive_hold_keeps_everybody_out_until_its_delay_has_passed(locks: Locks) -> None:
    locks.hold(A, delay=50)
    locks.expire(A)
    writer = locks.wait(B)
    assert locks.ask(C, wait=False, shared=True)[1] == (replies.DENIED, "")
    reader = locks.wait(C, shared=True)
    assert locks.machine.next_due() == 1050
    locks.tick(1049)
    assert locks.held_by() == []
    locks.tick(1050)
    assert locks.held_by() == [(B, writer)]
    assert locks.waiting() == [(C, reader)]
    assert locks.machine.locks.delayed("l") == {}
    assert locks.machine.next_due() is None


def test_a_lost_shared_hold_blocks_only_exclusive_requests(locks: Locks) -> None:
    locks.hold(A, shared=True, delay=50)
    locks.expire(A)
    reader = locks.hold(B, shared=True)
    locks.release(B, reader)
    writer = locks.wait(C)
    assert locks.machine.locks.delayed("l") == {0: (1050, 0, "owner 7")}
    locks.tick(1050)
    assert locks.held_by() == [(C, writer)]


def test_delays_of_several_losses_last_as_long_as_the_longest(locks: Locks) -> None:
    locks.hold(A, shared=True, delay=50)
    locks.hold(B, shared=True, delay=10)
    locks.expire(A)
    locks.expire(B)
    assert locks.machine.locks.delayed("l")[0][:2] == (1050, 0)


def test_only_the_lost_slot_of_a_semaphore_is_closed(locks: Locks) -> None:
    locks.hold(A, permits=3, delay=50)
    locks.hold(B, permits=3)
    locks.expire(A)
    assert locks.ask(C, permits=3)[1][2] == 2
    waiting = locks.wait(B, permits=3)
    assert locks.machine.locks.delayed("l") == {0: (1050, 1050, "owner 7")}
    locks.tick(1050)
    held = locks.machine.locks.hold(B, waiting)
    assert held is not None
    assert held.slot == 0


def test_an_elapsed_delay_does_not_block_even_before_the_tick(locks: Locks) -> None:
    locks.hold(A, delay=50)
    locks.expire(A)
    locks.now = 1050
    assert locks.ask(B, wait=False)[1] == (replies.GRANTED, locks.token(), 0)
    # The tick is still due, but grants nothing.
    assert locks.machine.next_due() == 1050
    waiting = locks.wait(C)
    locks.tick(1050)
    assert locks.machine.next_due() is None
    assert locks.waiting() == [(C, waiting)]


def test_a_request_after_the_lock_delay_queues_behind_the_waiters(locks: Locks) -> None:
    locks.hold(A, delay=50)
    locks.expire(A)
    first = locks.wait(B)
    locks.now = 1060
    second = locks.wait(C)
    assert locks.held_by() == [(B, first)]
    assert locks.waiting() == [(C, second)]


def test_the_longest_delay_does_not_overflow_the_clock(locks: Locks) -> None:
    locks.hold(A, delay=commands.LOCK_DELAY_MAX)
    locks.expire(A, TIME_MAX - 5)
    waiting = locks.wait(B)
    assert locks.machine.next_due() == TIME_MAX
    locks.tick(TIME_MAX)
    assert locks.held_by() == [(B, waiting)]


def test_the_next_due_is_the_earliest_of_keys_and_locks(locks: Locks) -> None:
    locks.hold(A, "late", delay=90)
    locks.hold(A, "early", delay=30)
    locks.reply(commands.put(*locks.sender(B), "k", b"", ttl=60))
    assert locks.machine.next_due() == 1060
    locks.expire(A)
    for due in (1030, 1060, 1090):
        assert locks.machine.next_due() == due
        locks.tick(due)
    assert locks.machine.next_due() is None
    assert locks.machine.locks.names() == []


def test_a_tick_serves_a_limited_number_of_locks_and_another_is_due(locks: Locks) -> None:
    for number in range(TICK_LOCKS_MAX + 1):
        locks.hold(A, f"{number:05d}", delay=50)
    locks.expire(A)
    locks.tick(5000)
    assert locks.machine.locks.names() == [f"{TICK_LOCKS_MAX:05d}"]
    assert locks.machine.next_due() == 1050
    locks.tick(5000)
    assert locks.machine.locks.names() == []


# ---------------------------------------------------------------------------------------------------------------------
# Reclaim.


def test_a_lost_owner_reclaims_its_lock_before_all_waiters_with_a_greater_token(locks: Locks) -> None:
    locks.hold(A, delay=50)
    old = locks.token()
    locks.expire(A)
    locks.open(70, "owner 7")
    waiting = locks.wait(B, priority=9)
    request, reply = locks.ask(70, reclaim=True)
    assert reply == (replies.GRANTED, locks.token(), 0)
    assert reply[1] > old
    assert locks.machine.locks.delayed("l") == {}
    assert locks.machine.next_due() is None
    # Reclaiming ended the lock-delay, so a release hands the lock over immediately.
    locks.release(70, request)
    assert locks.held_by() == [(B, waiting)]


@pytest.mark.parametrize("why", ["not asked", "another owner", "held", "passed", "permits"])
def test_a_request_that_may_not_reclaim_is_treated_normally(why: str) -> None:
    locks = Locks()
    locks.hold(A, delay=50, permits=2 if why == "permits" else 1, shared=why == "held")
    locks.expire(A)
    locks.open(70, "owner 7" if why != "another owner" else "somebody")
    if why == "held":
        locks.hold(B, shared=True)
    waiting = locks.wait(C, permits=2) if why == "permits" and locks.hold(B, permits=2) else locks.wait(C)
    if why == "passed":
        locks.now = 1050
    _, reply = locks.ask(70, reclaim=why != "not asked", permits=1)
    assert reply == ((replies.PERMITS_DIFFER, 2) if why == "permits" else (replies.WAITING,))
    expected = [(C, waiting)] if why == "passed" else [(B, 1)] if why in ("held", "permits") else []
    assert locks.held_by() == expected


def test_a_semaphores_slot_is_reclaimed_though_another_is_free(locks: Locks) -> None:
    locks.hold(B, permits=3)
    locks.hold(A, permits=3, delay=50)
    locks.expire(A)
    locks.open(70, "owner 7")
    assert locks.ask(70, permits=3, reclaim=True)[1][2] == 1
    assert locks.ask(70, permits=3, reclaim=True)[1][2] == 2


def test_a_shared_reclaim_admits_shared_waiters(locks: Locks) -> None:
    locks.hold(A, delay=50)
    locks.expire(A)
    locks.open(70, "owner 7")
    reader = locks.wait(B, shared=True)
    writer = locks.wait(C)
    request, reply = locks.ask(70, shared=True, reclaim=True)
    assert reply[0] == replies.GRANTED
    assert locks.held_by() == [(70, request), (B, reader)]
    assert locks.waiting() == [(C, writer)]


def test_reclaiming_a_lock_that_was_not_lost_is_a_normal_request(locks: Locks) -> None:
    assert locks.ask(A, reclaim=True)[1] == (replies.GRANTED, locks.token(), 0)
    assert locks.ask(A, reclaim=True)[1] == (replies.WAITING,)
    assert locks.ask(B, wait=False, reclaim=True)[1] == (replies.DENIED, "owner 7")


def test_a_lock_that_several_owners_lost_cannot_be_reclaimed(locks: Locks) -> None:
    """The lock-delay is the longest of theirs, so a reclaim could skip another owner's delay."""
    locks.hold(A, shared=True, delay=60)
    locks.hold(B, shared=True, delay=1)
    locks.expire(A)
    locks.expire(B)
    assert locks.machine.locks.delayed("l")[0][2] == ""
    locks.open(70, "owner 8")
    assert locks.ask(70, reclaim=True)[1] == (replies.WAITING,)
    twin = Machine()
    twin.restore(locks.machine.capture().chunks())
    assert twin.state_hash == locks.machine.state_hash


def test_the_request_limit_applies_to_a_reclaim_but_the_queue_limit_does_not() -> None:
    locks = Locks(Limits(waiters=0, lock_requests=1))
    locks.hold(A, delay=50)
    locks.expire(A)
    locks.open(70, "owner 7")
    other = locks.hold(B, "other")
    assert locks.ask(70, reclaim=True)[1] == (replies.QUOTA, "lock_requests", 1)
    assert locks.machine.locks.delayed("l") == {0: (1050, 1050, "owner 7")}
    locks.release(B, other, "other")
    assert locks.ask(70, reclaim=True)[1][0] == replies.GRANTED


def test_pitfall_55_a_waiter_whose_session_ended_is_skipped_and_the_token_is_from_the_grant() -> None:
    """etcd did not check the lease again after the wait (Jepsen, etcd 3.4.3)."""
    locks = Locks()
    first = locks.hold(A)
    locks.wait(B)
    third = locks.wait(C)
    locks.expire(B)
    assert locks.waiting() == [(C, third)]
    locks.release(A, first)
    assert locks.held_by() == [(C, third)]
    hold = locks.machine.locks.hold(C, third)
    assert hold is not None
    assert hold.token == locks.token(), "the token is not from the entry that granted the lock"


def test_a_successor_may_be_named_as_users_see_it() -> None:
    """Clients with the same name differ in a suffix after "~", which users do not see."""
    locks = Locks()
    locks.open(21, "worker~0badcafe")
    first = locks.hold(A)
    locks.wait(B)
    named = locks.wait(21)
    locks.release(A, first, successor="worker")
    assert locks.held_by() == [(21, named)]
