"""Inline calls, message by message: which calls are eligible, and what happens to an unanswered one."""

from types import SimpleNamespace

import pytest

import coord
from coord._client.remote import inline_calls
from coord._client.remote.queries import Query
from coord._client.remote.subscriptions import BEGINNING, WatchSink
from coord._consensus.machine import commands, replies
from coord._consensus.wire.client_codec import decode_from_client, encode
from coord._consensus.wire.client_messages import (
    FRAME,
    HELLO,
    INLINE_ENTRY_BYTES_MAX,
    LATE,
    OK,
    OVER,
    Attach,
    AttachResponse,
    Busy,
    InlineQueryRequest,
    InlineSubmit,
    QueryResponse,
    Replies,
    Submit,
)
from coord._consensus.wire.frame import HEADER_BYTES
from pure.client.scripted_member import A, Harness, command, member

DONE = (replies.OK, 9, 1)


def from_home(message):
    return encode(member("a"), "me~00000001", message, recipient_incarnation=77, version=2)


def begin(harness, maker=commands.put, arguments=("k", b"v")):
    limits = {"most": 100, "max_bytes": 1 << 20, "timeout": 0.0, "expires_at": float("inf")}
    return harness.remote.numbering.begin(maker, arguments, harness.told.append, **limits)


def send(harness, call):
    assert inline_calls.address_for(harness.remote, call) == A
    return decode_from_client(inline_calls.frame_of(harness.remote, call, harness.now), member("a")).message


@pytest.fixture
def harness():
    made = Harness()
    made.open()
    return made


def test_a_write_completes_without_a_loop_iteration(harness):
    replied = []
    harness.remote.replied = lambda *told: replied.append(told)
    put = begin(harness)
    assert send(harness, put) == InlineSubmit(put.session, put.entry)
    answer = from_home(Replies(put.session, 12, [(put.sequence + 1, (replies.OK, 8, 1)), (put.sequence, DONE)]))
    assert inline_calls.answer_in(harness.remote, put, answer) == DONE
    assert (harness.remote.unanswered, harness.remote.seen.value, replied) == (0, 12, [(put, DONE)])
    assert command(send(harness, begin(harness)).entry)[3] == put.sequence, "the next one acknowledges the reply"


def test_a_query_completes_without_a_loop_iteration(harness):
    query = Query("get", ("k",), None, linearizable=True, min_index=5, expires_at=harness.now + 2)
    asked = send(harness, query)
    assert asked == InlineQueryRequest(asked.number, "get", ("k",), True, 5, 2000, harness.remote.numbering.session)
    for other in (QueryResponse(asked.number + 1, 20, OK, None), QueryResponse(asked.number, 20, LATE, None)):
        assert inline_calls.answer_in(harness.remote, query, from_home(other)) is None
    answer = QueryResponse(asked.number, 12, OK, None)
    assert inline_calls.answer_in(harness.remote, query, from_home(answer)) == answer
    assert harness.remote.seen.value == 12


def test_an_inline_write_never_overtakes_another_write(harness):
    harness.put()
    assert inline_calls.address_for(harness.remote, begin(harness)) is None


@pytest.mark.parametrize(
    ("maker", "arguments"), [(commands.close_session, ()), (commands.put, ("k", b"v" * INLINE_ENTRY_BYTES_MAX))]
)
def test_other_commands_use_the_general_path(harness, maker, arguments):
    assert inline_calls.address_for(harness.remote, begin(harness, maker, arguments)) is None


@pytest.mark.parametrize(
    ("call", "is_watched"),
    [
        ((commands.put, ("db/a", b"v")), True),
        ((commands.put, ("db", b"v")), False),
        ((commands.delete_prefix, ("d",)), True),
        ((commands.delete_prefix, ("e",)), False),
        ((commands.transaction, ((), ((0, "a"), (0, "db/a")))), True),
        (("get", ("db/a",)), True),
        (("get", ("e",)), False),
        (("count", ("d",)), True),
        (("revision", ()), True),
    ],
)
def test_no_call_runs_ahead_of_a_watch(harness, call, is_watched):
    call = Query(*call, None) if isinstance(call[0], str) else begin(harness, *call)
    subscriptions = harness.remote.subscriptions
    watch = subscriptions.watch("db/", BEGINNING, WatchSink(SimpleNamespace(has_callback=True), True, True, id, id))
    assert inline_calls.address_for(harness.remote, call) == (None if is_watched else A)
    subscriptions.drop(watch.number)
    assert inline_calls.address_for(harness.remote, call) == A


def test_a_member_can_decode_the_largest_inline_write(harness):
    around = len(commands.put(harness.remote.numbering.session, 1, 0, "k", b"v" * 1000)) - 1000
    put = begin(harness, arguments=("k", b"v" * (INLINE_ENTRY_BYTES_MAX - around - 4)))
    assert len(send(harness, put).entry) == INLINE_ENTRY_BYTES_MAX


@pytest.mark.parametrize(
    "frame",
    [
        lambda put: from_home(Busy(FRAME, 0, HELLO)),
        lambda put: from_home(Replies(put.session, 9, [(put.sequence, DONE)]))[:HEADER_BYTES],
        lambda put: from_home(Replies(put.session ^ 1, 9, [(put.sequence, DONE)])),
        lambda put: from_home(Replies(put.session, 9, [(put.sequence + 1, DONE)])),
        lambda put: from_home(Replies(put.session, 9, [(put.sequence, replies.ENDED_REPLY)])),
        lambda put: from_home(
            Replies(put.session, 9, [(put.sequence, (replies.CONFLICT, "k", (None, 1, 1, 1, 0, 0)))])
        ),
    ],
    ids=["busy", "damaged", "other session", "other command", "session ended", "value to fetch"],
)
def test_after_anything_unusual_the_same_command_is_sent_again(harness, frame):
    put = begin(harness)
    sent = send(harness, put)
    assert inline_calls.answer_in(harness.remote, put, frame(put)) is None
    assert inline_calls.needs_sending(harness.remote, put)
    harness.iterate(proposals=[put])
    assert [submit.entries for submit in harness.heard(Submit)] == [[sent.entry]]
    harness.hear(Replies(put.session, 9, [(put.sequence, DONE)]))
    assert harness.told == [DONE]


def test_the_loop_leaves_an_inline_call_to_its_caller(harness):
    put = begin(harness)
    send(harness, put)
    both = Replies(put.session, 9, [(put.sequence, DONE)])
    harness.hear(both)
    assert inline_calls.answer_in(harness.remote, put, from_home(both)) == DONE
    assert (harness.told, harness.remote.unanswered) == ([], 0)


def test_the_loop_takes_over_the_call_of_a_paused_caller(harness):
    put = begin(harness)
    sent = send(harness, put)
    harness.iterate(0.3)
    assert [submit.entries for submit in harness.heard(Submit)] == [[sent.entry]]
    answer = Replies(put.session, 9, [(put.sequence, DONE)])
    harness.hear(answer)
    assert (harness.told, harness.remote.unanswered) == ([DONE], 0)
    assert not inline_calls.needs_sending(harness.remote, put)
    assert inline_calls.answer_in(harness.remote, put, from_home(answer)) == DONE


def test_an_inline_write_whose_session_ended_is_not_repeated_in_the_next(harness):
    put = begin(harness)
    send(harness, put)
    harness.hear(AttachResponse(put.session, 20, OVER, [], []))
    harness.hear(AttachResponse(harness.heard(Attach)[-1].session, 20, OVER, [], []))
    harness.iterate(proposals=[put])
    assert [command(entry)[0] for submit in harness.heard(Submit) for entry in submit.entries] == [
        commands.OPEN_SESSION
    ]
    assert [type(told) for told in harness.told] == [coord.OutcomeUnknown]


def test_an_inline_write_interrupted_by_a_stop_has_an_unknown_outcome(harness):
    put = begin(harness)
    send(harness, put)
    harness.remote.close_session()
    harness.iterate(proposals=[put])
    harness.hear(Replies(put.session, 10, [(put.sequence + 1, (replies.OK, 10, 0))]))
    harness.iterate()
    assert [type(told) for told in harness.told] == [coord.OutcomeUnknown]


def test_later_writes_are_acknowledged_only_after_the_inline_write(harness):
    put = begin(harness)
    send(harness, put)
    later, numbering = harness.put(), harness.remote.numbering
    harness.hear(Replies(put.session, 10, [(later.sequence, DONE)]))
    assert not numbering.needs_advance
    inline_calls.answer_in(harness.remote, put, from_home(Replies(put.session, 9, [(put.sequence, DONE)])))
    assert numbering.needs_advance
    numbering.advance()
    assert numbering.is_oldest(begin(harness))
