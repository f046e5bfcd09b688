"""A client's engine, message by message, against a scripted member in virtual time."""

from dataclasses import replace

import pytest

import coord
from coord._client.lease import SUSPENDED, VALID
from coord._client.lock_request import GRANTED
from coord._client.lock_request import HELD as REQUEST_HELD
from coord._client.remote.connection import NEVER
from coord._client.remote.queries import Query
from coord._consensus.machine import commands, replies
from coord._consensus.wire.client_messages import (
    FULL,
    GONE,
    HELD,
    OK,
    OPEN,
    OTHER_GROUP,
    OVER,
    WAITING,
    Attach,
    AttachResponse,
    Busy,
    Hello,
    LeaderUpdate,
    LockUpdate,
    QueryRequest,
    QueryResponse,
    Renew,
    Renewed,
    RenewedWithAge,
    Replies,
    Submit,
    Taken,
    Welcome,
)
from coord.transports.base import DOWN
from coord.transports.base import GONE as PEER_GONE
from pure.client.scripted_member import MEMBERS, OPTIONS, A, B, Harness, command, welcome

# ---------------------------------------------------------------------------------------------------------------------
# Attaching to a member.


def test_hello_welcome_attach_and_only_then_commands() -> None:
    harness = Harness()
    harness.put()
    harness.iterate()
    assert harness.heard(Hello) and not harness.heard(Submit), "commands were sent before a member welcomed the client"
    harness.hear(welcome())
    (attach,) = harness.heard(Attach)
    assert not harness.heard(Submit), "commands were sent before the session's state was known"
    harness.hear(AttachResponse(attach.session, 1, OVER, [], []))
    (submit,) = harness.heard(Submit)
    opening, put = map(command, submit.entries)
    assert (opening[0], opening[1], opening[2]) == (commands.OPEN_SESSION, attach.session, "me~00000001")
    assert (put[0], put[1]) == (commands.PUT, attach.session)
    harness.hear(Replies(attach.session, 6, [(0, (replies.OK, 5, 0)), (1, (replies.OK, 6, 1))]))
    assert harness.told == [(replies.OK, 6, 1)] and harness.remote.session_open and harness.remote.seen.value == 6


@pytest.mark.parametrize(
    ("word", "why"),
    [
        (welcome(FULL), "has reached its limit on clients"),
        (replace(welcome(), state=OTHER_GROUP, group_hash=7), "another group"),
    ],
)
def test_the_next_member_is_tried_after_a_rejection(word: Welcome, why: str) -> None:
    harness = Harness(A, B)
    harness.iterate()
    harness.iterate(0.2)
    first, second = harness.peers
    harness.hear(word, address=first)
    assert why in harness.remote.connection.selector.report()
    harness.hear(welcome(), address=second)
    assert (harness.remote.connection.selector.attached_address, list(harness.peers)) == (second, [second])


def test_the_report_names_the_reason_of_an_overloaded_member() -> None:
    harness = Harness()
    harness.iterate()
    harness.iterate()
    harness.hear(Busy("frame", 0, "clients"))
    assert "the member is overloaded: clients" in harness.remote.connection.selector.report()


def test_it_attaches_to_the_first_of_two_members_and_notifies_the_other() -> None:
    harness = Harness(A, B)
    harness.iterate()
    harness.iterate(0.2)
    harness.iterate()
    first, second = harness.peers
    harness.hear(welcome(), address=second)
    assert [address for address, message in harness.said if type(message).__name__ == "Bye"] == [first]


def test_it_leaves_an_unresponsive_member_but_not_an_idle_one() -> None:
    harness = Harness(A, B)
    harness.settle(next(iter(_dialled(harness))))
    home = harness.remote.connection.selector.attached_address
    assert home is not None
    for _ in range(20):
        harness.iterate(OPTIONS.keepalive)
        for ask in harness.heard(QueryRequest):
            harness.hear(QueryResponse(ask.number, 1, OK, (0, 0)), address=home)
    assert harness.remote.connection.selector.attached_address == home, "the client left a responsive member"
    for _ in range(5):
        harness.iterate(OPTIONS.keepalive)
    assert (
        harness.remote.connection.selector.attached_address is None
        and "stopped responding" in harness.remote.connection.selector.report()
    )
    assert next(iter(harness.peers)) != home, "the unresponsive member is tried first"


def test_it_leaves_a_member_that_acknowledges_no_renewals() -> None:
    harness = Harness()
    session = harness.open()
    for _ in range(8):
        harness.iterate(OPTIONS.keepalive)
        for ask in harness.heard(QueryRequest):
            harness.hear(QueryResponse(ask.number, 1, OK, (0, 0)))
    assert harness.remote.connection.selector.attached_address == A and list(harness.peers) == [A, B], (
        "the client detached before it found another member"
    )
    harness.heard(Attach)
    harness.hear(welcome(leader=""), address=B)
    assert harness.remote.connection.selector.attached_address == A, "the client moved to a member without a leader"
    for _ in range(60):
        harness.iterate(OPTIONS.keepalive)
        for ask in harness.heard(QueryRequest):
            harness.hear(QueryResponse(ask.number, 1, OK, (0, 0)))
        if B in harness.peers:
            break
    harness.hear(welcome(leader="b"), address=B)
    assert (
        harness.remote.connection.selector.attached_address == B
        and "no session renewal" in harness.remote.connection.selector.report()
    )
    (attach,) = harness.heard(Attach)
    assert attach.session == session and list(harness.peers) == [B]


def test_it_leaves_a_member_that_renews_sessions_but_lags() -> None:
    """A member with a full disk behaves like this."""
    harness = Harness()
    session = harness.open()
    for age in range(8):
        harness.iterate(OPTIONS.keepalive)
        for renew in harness.heard(Renew):
            harness.hear(Renewed(session, renew.number, True, 1, 0))
        for ask in harness.heard(QueryRequest):
            harness.hear(QueryResponse(ask.number, 1, OK, (0, age * 1_000_000_000)))
    assert harness.remote.connection.selector.attached_address == A and list(harness.peers) == [A, B], (
        "the client detached before it found another member"
    )
    harness.hear(welcome(leader="b", index=harness.remote.seen.value), address=B)
    assert (
        harness.remote.connection.selector.attached_address == B
        and "is lagging behind" in harness.remote.connection.selector.report()
    )


def test_it_stays_with_a_member_that_lagged_only_at_its_start() -> None:
    """A worker's first ping usually reaches a restarted member before the leader does."""
    harness = Harness()
    harness.open()
    for age in (NEVER, 0, 0):
        (ping,) = harness.heard(QueryRequest)
        harness.hear(QueryResponse(ping.number, 1, OK, (0, age)))
        harness.iterate(OPTIONS.keepalive)
        assert list(harness.peers) == [A]


def test_a_search_skips_the_other_address_of_the_attached_member() -> None:
    """A member has one connection for each client, so a second one would end the calls on the first."""
    harness = Harness()
    session = harness.open()
    harness.remote.connection.learn("b", [("a", B, True)])
    for age in range(8):
        _renew_with_age(harness, session, age)
        assert list(harness.peers) == [A]
    harness.remote.connection.learn("b", MEMBERS)
    for _ in range(20):
        _renew_with_age(harness, session, 8)
    assert any(address == B for address, _ in harness.said), "the search ignores a new member"


def test_it_stays_with_a_member_that_recovers() -> None:
    harness = Harness()
    session = harness.open()
    renewals: list[Renew] = []
    for _ in range(8):
        harness.iterate(OPTIONS.keepalive)
        renewals += harness.heard(Renew)
        for ask in harness.heard(QueryRequest):
            harness.hear(QueryResponse(ask.number, 1, OK, (0, 0)))
    assert B in harness.peers
    harness.hear(Renewed(session, renewals[-1].number, True, 1, 0))
    assert list(harness.peers) == [A] and harness.remote.connection.selector.settled
    harness.hear(welcome(), address=B)
    assert harness.remote.connection.selector.attached_address == A


def _dialled(harness: Harness) -> list[str]:
    harness.iterate()
    return list(harness.peers)


@pytest.mark.parametrize("kind", [DOWN, PEER_GONE])
def test_it_leaves_a_member_immediately_when_the_connection_closes(kind: str) -> None:
    harness = Harness()
    harness.open()
    harness.event(kind)
    assert harness.remote.connection.selector.attached_address is None and list(harness.peers) == [B]


def test_it_resends_everything_to_a_member_that_lost_its_state() -> None:
    harness = Harness()
    session = harness.open()
    harness.put()
    harness.heard(Submit)
    harness.hear(Busy("frame", 0, "hello"))
    assert harness.heard(Hello), "the client did not send a new Hello"
    harness.hear(welcome())
    (attach,) = harness.heard(Attach)
    assert (attach.session, attach.applied_index, attach.unanswered) == (session, 5, [1])
    harness.hear(AttachResponse(session, 9, OPEN, [], []))
    (submit,) = harness.heard(Submit)
    assert [command(entry)[2] for entry in submit.entries] == [1], "only the unanswered command must be resent"


def test_the_loop_rarely_wakes_while_no_member_is_reachable() -> None:
    harness = Harness(A, B)
    harness.put()
    iterations, end = 0, harness.now + 120.0
    while harness.now < end:
        due = harness.iterate()
        harness._events.clear()
        assert due > harness.now, "the loop is spinning"
        harness.now = min(due, end)
        iterations += 1
    # One iteration for each heartbeat while a write is pending, and a few for each round of connection attempts.
    assert iterations < 120 / OPTIONS.heartbeat * 1.5, f"{iterations} iterations in two minutes"


def test_an_idle_client_sends_few_messages() -> None:
    harness = Harness()
    session = harness.open()
    end, said = harness.now + 60.0, 0
    while harness.now < end:
        due = harness.iterate()
        for ask in harness.heard(QueryRequest):
            harness.hear(QueryResponse(ask.number, 5, OK, (0, 0)))
            said += 1
        for renew in harness.heard(Renew):
            harness.hear(Renewed(session, renew.number, True, 1, 0))
            said += 1
        assert due > harness.now
        harness.now = min(due, end)
    assert said <= 2 * 60 / OPTIONS.keepalive + 4, f"{said} messages in a minute"


def _renew_with_age(harness: Harness, session: int, seconds: float) -> int:
    """Let the next renewal fall due, and answer it. Returns how many pings went with it."""
    harness.iterate(OPTIONS.keepalive)
    (renew,) = harness.heard(Renew)
    harness.hear(RenewedWithAge(session, renew.number, True, 1, 0, int(seconds * 1e9)))
    return len(harness.heard(QueryRequest))


def test_a_renewal_that_carries_the_age_replaces_the_next_ping() -> None:
    harness = Harness()
    session = harness.open()
    _renew_with_age(harness, session, 0.25)
    assert [_renew_with_age(harness, session, 0.25) for _ in range(10)] == [0] * 10
    assert (
        harness.remote.connection.age(harness.now) == pytest.approx(0.25) and harness.remote.connection.selector.settled
    )
    harness.iterate(OPTIONS.keepalive)
    harness.iterate(OPTIONS.keepalive)
    assert len(harness.heard(QueryRequest)) == 1, (
        "without a response, only a ping shows whether the member or its leader is gone"
    )


def test_the_age_in_a_late_answer_does_not_count_from_a_newer_renewal() -> None:
    harness = Harness()
    session = harness.open()
    _renew_with_age(harness, session, 0.0)
    harness.iterate(OPTIONS.keepalive)
    harness.iterate(OPTIONS.keepalive)
    harness.hear(RenewedWithAge(session, harness.heard(Renew)[0].number, True, 1, 0, 0))
    assert harness.remote.connection.age(harness.now) >= OPTIONS.keepalive


def test_renewals_alone_reveal_a_lagging_member() -> None:
    harness = Harness()
    session = harness.open()
    for age in range(8):
        _renew_with_age(harness, session, age)
    assert list(harness.peers) == [A, B]


def test_it_leaves_an_unresponsive_member_as_soon_without_pings() -> None:
    harness = Harness()
    _renew_with_age(harness, harness.open(), 0.0)
    for _ in range(3):
        harness.iterate(OPTIONS.keepalive)
    assert harness.remote.connection.selector.attached_address == A
    harness.iterate(OPTIONS.keepalive)
    assert harness.remote.connection.selector.attached_address is None


# ---------------------------------------------------------------------------------------------------------------------
# Exactly once.


def test_a_reply_lost_with_its_member_is_requested_from_the_next() -> None:
    harness = Harness()
    session = harness.open()
    harness.put()
    harness.event(DOWN)
    harness.iterate()
    harness.hear(welcome(), address=B)
    (attach,) = [message for message in harness.heard(Attach) if message.unanswered]
    assert attach.unanswered == [1]
    harness.heard(Submit)
    harness.hear(AttachResponse(session, 9, OPEN, [(1, (replies.OK, 7, 1))], []), address=B)
    assert harness.told == [(replies.OK, 7, 1)]
    assert not harness.heard(Submit), "a completed command was resent"


def test_a_command_that_a_member_accepted_and_lost_is_resent() -> None:
    harness = Harness()
    harness.open()
    harness.put()
    (submit,) = harness.heard(Submit)
    harness.hear(Taken(submit.stream, 2, True))
    harness.hear(Taken(submit.stream, 0, True))
    (again,) = harness.heard(Submit)
    assert again.stream != submit.stream and again.entries[-1] == submit.entries[-1]


def test_a_silently_lost_command_is_eventually_resent() -> None:
    harness = Harness()
    session = harness.open()
    harness.put()
    (submit,) = harness.heard(Submit)
    harness.hear(Taken(submit.stream, 2, True))
    for _ in range(200):
        harness.iterate(0.1)
        keep_alive(harness, session)
        for _ in harness.heard(Attach):
            harness.hear(AttachResponse(session, 5, OPEN, [], []))
        if harness.heard(Submit):
            return
    raise AssertionError("the lost command was never resent")


def keep_alive(harness: Harness, session: int) -> None:
    """Answer pings and renewals, so that the client stays with its member."""
    for ask in harness.heard(QueryRequest):
        harness.hear(QueryResponse(ask.number, 5, OK, (0, 0)))
    for renew in harness.heard(Renew):
        harness.hear(Renewed(session, renew.number, True, 1, 0))


def test_new_writes_do_not_postpone_the_retry_of_a_lost_submit() -> None:
    harness = Harness()
    session = harness.open()
    lost = harness.put()
    harness.heard(Submit)
    for _ in range(3):
        harness.iterate(0.1)
        keep_alive(harness, session)
        harness.put()
    assert [submit for submit in harness.heard(Submit) if submit.entries[0] == lost.entry]


def test_replies_to_later_writes_do_not_postpone_the_recovery_of_a_lost_reply() -> None:
    harness = Harness()
    session = harness.open()
    lost = harness.put()
    for index in range(6, 21):
        harness.iterate(0.1)
        keep_alive(harness, session)
        later = harness.put()
        stream = harness.heard(Submit)[-1].stream
        reply = later.sequence, (replies.OK, index, 1)
        harness.hear(Taken(stream, later.sequence + 1, True), Replies(session, index, [reply]))
    (attach,) = harness.heard(Attach)
    assert attach.unanswered == [lost.sequence]


def test_no_reply_is_requested_again_while_writes_are_answered_in_order() -> None:
    harness = Harness()
    session = harness.open()
    pending = harness.put()
    for index in range(6, 40):
        harness.iterate(0.1)
        keep_alive(harness, session)
        reply, pending = (pending.sequence, (replies.OK, index, 1)), harness.put()
        stream = harness.heard(Submit)[-1].stream
        harness.hear(Taken(stream, pending.sequence + 1, True), Replies(session, index, [reply]))
    assert not harness.heard(Attach)


def test_after_a_session_ends_sent_writes_are_unknown_and_unsent_writes_use_the_next_session() -> None:
    harness = Harness()
    session = harness.open()
    harness.put("sent")
    harness.event(DOWN)
    harness.put("unsent")
    harness.hear(welcome(), address=B)
    harness.hear(AttachResponse(session, 30, OVER, [], []), address=B)
    assert [type(told) for told in harness.told] == [coord.OutcomeUnknown], "the outcome of the sent write is unknown"
    attach = harness.heard(Attach)[-1]
    assert attach.session != session, "the client still uses the ended session"
    harness.heard(Submit)
    harness.hear(AttachResponse(attach.session, 30, OVER, [], []), address=B)
    (submit,) = harness.heard(Submit)
    opening, put = map(command, submit.entries)
    assert (opening[1], put[1], put[4]) == (attach.session, attach.session, "unsent")


def test_a_stale_session_end_notice_is_ignored() -> None:
    harness = Harness()
    session = harness.open()
    harness.hear(AttachResponse(session, 4, OVER, [], []))
    assert harness.remote.session_open and harness.remote.numbering.session == session


def test_it_backs_off_from_a_busy_member() -> None:
    harness = Harness()
    harness.open()
    harness.put()
    (submit,) = harness.heard(Submit)
    harness.hear(Busy("submit", submit.stream, "bytes"))
    proposal = harness.put("later")
    assert not harness.heard(Submit) and not proposal.sent, "the client kept sending to a busy member"
    assert proposal.withdraw(), "an unsent write can be withdrawn"
    harness.iterate(1.0)
    assert harness.heard(Submit)


def test_it_backs_off_from_a_member_that_accepted_only_some_commands() -> None:
    harness = Harness()
    harness.open()
    harness.put("accepted")
    harness.put("rejected")
    accepted, rejected = harness.heard(Submit)
    harness.hear(Taken(accepted.stream, rejected.number, False))
    later = harness.put("later")
    assert not harness.heard(Submit), "the client kept sending to a busy member"
    assert "max_client_bytes" in harness.remote.shed_reason
    harness.iterate(1.0)
    (submit,) = harness.heard(Submit)
    assert submit.entries == [*rejected.entries, later.entry]


def test_a_lock_request_waits_for_space_in_a_full_session_window() -> None:
    harness = Harness()
    session = harness.open()
    for _ in range(commands.WINDOW):
        assert harness.remote.submit(commands.put, ("k", b"v"), lambda reply: None)
    harness.acquire()
    while submits := harness.heard(Submit):
        assert {command(entry)[0] for submit in submits for entry in submit.entries} == {commands.PUT}
        last = submits[-1]
        harness.hear(Taken(last.stream, last.number + len(last.entries), True))
    harness.hear(Replies(session, 6, [(1, (replies.OK, 6, 1))]))
    harness.iterate(OPTIONS.heartbeat)
    (submit,) = harness.heard(Submit)
    assert [command(entry)[0] for entry in submit.entries] == [commands.ACQUIRE]


def test_a_conflict_includes_an_entry_that_was_too_large_for_the_reply() -> None:
    harness = Harness()
    session = harness.open()
    harness.put()
    harness.hear(Replies(session, 8, [(1, (replies.CONFLICT, "k", (None, 7, 7, 1, 0, 0)))]))
    assert not harness.told, "the conflict was reported without its entry"
    (ask,) = [ask for ask in harness.heard(QueryRequest) if ask.name == "get"]
    assert (ask.arguments, ask.min_index) == (("k",), 8)
    harness.hear(QueryResponse(ask.number, 9, OK, ("k", b"big", 7, 7, 1, 0, 0)))
    assert harness.told == [(replies.CONFLICT, "k", (b"big", 7, 7, 1, 0, 0))]


def test_a_write_is_answered_once_if_the_client_stops_while_it_fetches_a_conflicting_entry() -> None:
    harness = Harness()
    session = harness.open()
    harness.put()
    harness.hear(Replies(session, 8, [(1, (replies.CONFLICT, "k", (None, 7, 7, 1, 0, 0)))]))
    harness.remote.end(coord.ClosedError("stopped"))
    assert [type(answer) for answer in harness.told] == [coord.OutcomeUnknown]


# ---------------------------------------------------------------------------------------------------------------------
# Locks.


def test_a_grant_is_reported_if_its_update_precedes_the_reply() -> None:
    harness = Harness()
    session = harness.open()
    request = harness.acquire()
    harness.hear(
        LockUpdate(session, 0, 8, [(request.id, HELD, 70, 0, False)]),
        Replies(session, 8, [(request.id, (replies.GRANTED, 70, 0))]),
    )
    assert harness.told == [request] and (request.outcome, request.token) == (GRANTED, 70)


def test_a_grant_whose_update_was_lost_is_verified_first() -> None:
    harness = Harness()
    session = harness.open()
    request = harness.acquire()
    harness.heard(Attach)
    harness.hear(Replies(session, 8, [(request.id, (replies.GRANTED, 70, 0))]))
    assert not harness.told and harness.heard(Attach), "the client trusted a grant that may have ended"
    harness.hear(AttachResponse(session, 9, OPEN, [], [(request.id, HELD, 70, 0, False)]))
    assert request.outcome == GRANTED and request.token == 70


def test_a_request_that_is_gone_when_its_reply_arrives_is_repeated() -> None:
    harness = Harness()
    session = harness.open()
    request = harness.acquire()
    harness.heard(Submit)
    first = request.id
    harness.hear(
        LockUpdate(session, 0, 8, [(first, GONE, 0, 0, False)]),
        Replies(session, 8, [(first, (replies.GRANTED, 70, 0))]),
    )
    assert not harness.told
    harness.iterate()
    assert request.id != first and harness.heard(Submit), "the request that is gone was not repeated"


def test_a_grant_made_during_a_change_of_member_is_reported() -> None:
    harness = Harness()
    session = harness.open()
    request = harness.acquire()
    harness.hear(Replies(session, 8, [(request.id, (replies.WAITING,))]))
    assert not harness.told
    harness.event(DOWN)
    harness.iterate()
    harness.hear(welcome(), address=B)
    harness.hear(AttachResponse(session, 20, OPEN, [], [(request.id, HELD, 90, 0, False)]), address=B)
    assert (request.outcome, request.token) == (GRANTED, 90)


@pytest.mark.parametrize("missed", [True, False])
def test_a_lock_update_after_a_gap_is_ignored_and_the_full_state_is_requested(missed: bool) -> None:
    harness = Harness()
    session = harness.open()
    request = harness.acquire()
    harness.hear(Replies(session, 8, [(request.id, (replies.WAITING,))]))
    harness.heard(Attach)
    after = 7 if missed else 0
    harness.hear(LockUpdate(session, after, 12, [(request.id, HELD, 70, 0, False)]))
    assert bool(harness.heard(Attach)) == missed and bool(harness.told) != missed


def test_the_next_renewal_detects_a_lost_lock_update() -> None:
    harness = Harness()
    session = harness.open()
    harness.iterate(OPTIONS.keepalive)
    (renew,) = harness.heard(Renew)
    harness.heard(Attach)
    harness.hear(Renewed(session, renew.number, True, 1, 44))
    assert harness.heard(Attach), "the client did not request the missed update"


def test_a_hold_survives_a_change_of_member_and_is_lost_when_it_is_gone() -> None:
    harness = Harness()
    session = harness.open()
    request = harness.acquire()
    row = (request.id, HELD, 70, 0, False)
    harness.hear(LockUpdate(session, 0, 8, [row]), Replies(session, 8, [(request.id, (replies.GRANTED, 70, 0))]))
    harness.event(DOWN)
    harness.iterate()
    harness.hear(welcome(), address=B)
    harness.hear(AttachResponse(session, 20, OPEN, [], [row]), address=B)
    assert request.state == REQUEST_HELD and harness.told == [request], "the hold was lost in the change of member"
    harness.hear(LockUpdate(session, 20, 25, [(request.id, GONE, 0, 0, False)]), address=B)
    assert harness.told == [request, "gone"]


def test_a_stale_attach_response_does_not_drop_a_newer_waiting_request() -> None:
    harness = Harness()
    session = harness.open()
    request = harness.acquire()
    first = request.id
    harness.hear(Replies(session, 8, [(first, (replies.WAITING,))]))
    harness.hear(AttachResponse(session, 7, OPEN, [], []))
    assert request.id == first and harness.remote.machine.locks.waiting(session, first), (
        "the request was repeated, which leaves a duplicate in the queue"
    )
    harness.hear(AttachResponse(session, 9, OPEN, [], []))
    harness.iterate()
    assert request.id != first, "the request is gone, but was not repeated"
    harness.hear(AttachResponse(session, 20, OPEN, [], []), Replies(session, 15, [(request.id, (replies.WAITING,))]))
    harness.iterate()
    assert not harness.remote.machine.locks.waiting(session, request.id), (
        "a late reply overrode a newer attach response"
    )


def test_the_parts_of_an_attach_response_are_applied_only_together() -> None:
    harness = Harness()
    session = harness.open()
    one, other = harness.acquire("one"), harness.acquire("other")
    rows = [(each.id, WAITING, 0, 0, False) for each in (one, other)]
    harness.hear(Replies(session, 8, [(each.id, (replies.WAITING,)) for each in (one, other)]))
    harness.hear(AttachResponse(session, 9, OPEN, [], [rows[0]], 0, True))
    harness.hear(AttachResponse(session, 10, OPEN, [], [rows[1]], 1, False))
    assert harness.remote.machine.locks.waiting(session, other.id), "two answers were mixed"
    harness.hear(
        AttachResponse(session, 11, OPEN, [], [rows[0]], 0, True),
        AttachResponse(session, 11, OPEN, [], [rows[1]], 1, False),
    )
    assert all(harness.remote.machine.locks.waiting(session, each.id) for each in (one, other))
    assert harness.remote.machine.updates_index == 11


# ---------------------------------------------------------------------------------------------------------------------
# The lease.


def test_the_lease_counts_from_when_the_acknowledged_renewal_was_sent() -> None:
    harness = Harness()
    session = harness.open()
    harness.iterate(OPTIONS.keepalive)
    sent_at, (renew,) = harness.now, harness.heard(Renew)
    harness.iterate(0.15)
    harness.hear(Renewed(session, renew.number, True, 1, 0))
    assert harness.remote.lease.confirmed_at == sent_at, "the lease counts from the response"
    assert harness.remote.lease.state(harness.now) == VALID
    assert harness.remote.lease.state(sent_at + OPTIONS.lease + 0.001) == SUSPENDED


def test_a_hold_ends_with_the_lease_regardless_of_the_member() -> None:
    harness = Harness()
    session = harness.open()
    request = harness.acquire()
    harness.hear(
        LockUpdate(session, 0, 8, [(request.id, HELD, 70, 0, False)]),
        Replies(session, 8, [(request.id, (replies.GRANTED, 70, 0))]),
    )
    assert request.lease is not None and request.lease.is_valid(harness.now)
    end = harness.now + 2 * OPTIONS.session_ttl
    while harness.now < end:
        harness.iterate(0.1)
        for ask in harness.heard(QueryRequest):
            harness.hear(QueryResponse(ask.number, 8, OK, (0, 0)))
    assert not request.lease.is_valid(harness.now), "the hold is valid although no renewal was acknowledged"


def test_a_session_ends_immediately_when_the_leader_reports_its_end() -> None:
    harness = Harness()
    session = harness.open()
    harness.iterate(OPTIONS.keepalive)
    (renew,) = harness.heard(Renew)
    harness.heard(Attach)
    harness.hear(Renewed(session, renew.number, False, 1, 0))
    assert harness.remote.lease.ended and harness.heard(Attach)


def test_a_session_is_replaced_if_its_member_learns_of_the_end_after_the_client() -> None:
    harness = Harness()
    session = harness.open()
    due = harness.iterate(OPTIONS.keepalive)
    (renew,) = harness.heard(Renew)
    harness.hear(Renewed(session, renew.number, False, 1, 0))
    # The member has passed on the leader's refusal, but needs a while to apply the end of the session.
    for state, index in (OPEN, 5), (OPEN, 5), (OVER, 6):
        for _ in range(5):
            if attaches := harness.heard(Attach):
                break
            due = harness.iterate(max(0.0, due - harness.now))
        assert [attach.session for attach in attaches] == [session], "the client has stopped asking"
        harness.hear(AttachResponse(session, index, state, [], []))
        due = harness.iterate()
    (attach,) = harness.heard(Attach)
    assert attach.session == harness.remote.lease.session != session


# ---------------------------------------------------------------------------------------------------------------------
# Queries.


def test_a_read_is_at_least_as_new_as_anything_the_client_has_seen() -> None:
    harness = Harness()
    session = harness.open()
    harness.hear(LockUpdate(session, 0, 50, []))
    asked = Query("get", ("k",), harness.told.append, min_index=harness.remote.seen.value)
    harness.remote.queries.add(asked)
    harness.iterate()
    (ask,) = [ask for ask in harness.heard(QueryRequest) if ask.name == "get"]
    assert ask.min_index == 50
    harness.hear(QueryResponse(ask.number, 61, OK, None))
    assert harness.remote.seen.value == 61 and [type(told) for told in harness.told] == [QueryResponse]


def test_an_unanswered_query_goes_to_the_next_member() -> None:
    harness = Harness()
    harness.open()
    harness.remote.queries.add(Query("get", ("k",), harness.told.append))
    harness.iterate()
    harness.event(DOWN)
    harness.iterate()
    harness.hear(welcome(), address=B)
    attach = harness.heard(Attach)[-1]
    harness.said.clear()
    harness.hear(AttachResponse(attach.session, 9, OPEN, [], []), address=B)
    assert [
        address for address, message in harness.said if type(message) is QueryRequest and message.name == "get"
    ] == [B]


def test_it_tracks_the_age_of_the_members_replica() -> None:
    harness = Harness()
    harness.settle()
    assert harness.remote.connection.age(harness.now) == float("inf")
    (ask,) = harness.heard(QueryRequest)
    asked_at = harness.now
    harness.iterate(0.03)
    harness.hear(QueryResponse(ask.number, 1, OK, (0, 20_000_000)))
    assert harness.remote.connection.age(harness.now) == pytest.approx(harness.now - asked_at + 0.02)


def test_it_learns_the_leader_from_its_member() -> None:
    harness = Harness()
    harness.settle()
    harness.hear(LeaderUpdate("b", 9, MEMBERS))
    assert harness.remote.connection.leader == "b"


def test_stopping_completes_every_pending_call() -> None:
    harness = Harness()
    harness.open()
    harness.put("sent")
    request = harness.acquire()
    harness.remote.queries.add(Query("get", ("k",), harness.told.append))
    harness.event(DOWN)
    harness.put("unsent")
    error = coord.ClosedError("stopped")
    harness.remote.end(error)
    kinds = sorted(type(told).__name__ for told in harness.told)
    assert kinds == ["ClosedError", "ClosedError", "LockRequest", "OutcomeUnknown"]
    assert request.outcome == "refused" and len(harness.remote.numbering) == 0


def test_work_that_is_due_immediately_does_not_count_as_a_pause() -> None:
    """A cache resends its subscription from a callback, after the iteration has sent its messages."""
    harness, states = Harness(), []
    harness.open()
    remote = harness.remote
    remote.own.watchers.append(lambda lease, state: states.append(state))
    remote.defer(remote.subscriptions.observe, "election", print, print)
    assert harness.iterate() <= harness.now
    harness.iterate(0.001)
    assert states == [] and remote.own.is_valid
