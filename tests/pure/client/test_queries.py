"""A client's queries are answered once, retried only if idempotent, and limited in number."""

from typing import Any

import coord
from coord._client.remote.queries import WINDOW, Queries, Query
from coord._consensus.wire.client_messages import LATE, OK, QueryResponse


def query(done: Any, **arguments: Any) -> Query:
    return Query("get", ("k",), done, **arguments)


def answer(number: int, status: str = OK) -> QueryResponse:
    return QueryResponse(number, 7, status, None)


def test_a_query_is_retried_until_it_is_answered() -> None:
    asks, one = Queries(1.0, 100), query(None)
    asks.add(one)
    assert asks.to_send(0.0) == [one] and asks.to_send(0.5) == []
    assert asks.deadline() == 1.0
    assert asks.to_send(1.0) == [one], "a lost query must be resent"
    assert asks.answered(answer(one.number), 1.1) is one
    assert asks.answered(answer(one.number), 1.2) is None, "a duplicate response was accepted"
    assert len(asks) == 0 and asks.deadline() == float("inf")


def test_the_number_of_queries_in_flight_is_limited() -> None:
    asks = Queries(1.0, 10 * WINDOW)
    for _ in range(3 * WINDOW):
        asks.add(query(None))
    sent = asks.to_send(0.0)
    assert len(sent) == WINDOW
    asks.answered(answer(sent[0].number), 0.1)
    assert len(asks.to_send(0.1)) == 1
    assert not asks.full
    for _ in range(7 * WINDOW + 1):
        asks.add(query(None))
    assert asks.full


def test_all_queries_are_resent_in_order_to_a_new_member() -> None:
    asks = Queries(1.0, 100)
    made = [query(None) for _ in range(3)]
    for each in made:
        asks.add(each)
    asks.to_send(0.0)
    asks.member_lost()
    assert asks.to_send(0.0) == made


def test_a_non_idempotent_query_is_not_retried_and_its_outcome_is_reported() -> None:
    told: list[Any] = []
    asks, one = Queries(1.0, 100), query(told.append, once=True)
    asks.add(one)
    asks.to_send(0.0)
    assert asks.to_send(5.0) == [], "the query was sent twice"
    asks.member_lost()
    assert [type(each) for each in told] == [coord.OutcomeUnknown]
    unsent = query(told.append, once=True)
    asks.add(unsent)
    asks.member_lost()
    assert asks.to_send(6.0) == [unsent], "an unsent query can go to the next member"


def test_abandoned_and_expired_queries_are_dropped() -> None:
    asks = Queries(1.0, 100)
    left, late, waits = query(None), query(None, expires_at=3.0), query(None)
    for each in (left, late, waits):
        asks.add(each)
    asks.to_send(0.0)
    left.abandoned = True
    assert asks.answered(answer(left.number), 0.1) is None
    asks.expire(3.0)
    assert len(asks) == 1 and asks.answered(answer(late.number), 3.1) is None
    assert asks.answered(answer(waits.number), 3.1) is waits


def test_a_query_that_a_busy_member_refused_is_retried_later() -> None:
    asks, one = Queries(1.0, 100), query(None, expires_at=10.0)
    asks.add(one)
    asks.to_send(0.0)
    assert asks.answered(answer(one.number, LATE), 0.2) is None and asks.to_send(0.2) == [one]
    asks.shed(one.number, 0.9)
    assert asks.to_send(0.5) == [] and asks.deadline() == 0.9
    assert asks.to_send(0.9) == [one]
    assert asks.answered(answer(one.number, LATE), 10.0) is one, "after the deadline, LATE is the result"


def test_after_a_stop_each_query_fails_immediately() -> None:
    told: list[Any] = []
    asks, one = Queries(1.0, 100), query(told.append)
    asks.add(one)
    error = coord.ClosedError("stopped")
    assert asks.end(error) == [one]
    asks.add(query(told.append))
    assert told == [error] and len(asks) == 0


def test_a_query_abandoned_while_being_sent_is_not_reported_as_unsent() -> None:
    told: list[str] = []

    class Late(Query):
        """A query that another thread abandons just after the loop has checked `abandoned`."""

        def __getattribute__(self, name: str) -> Any:
            found = super().__getattribute__(name)
            if name == "abandoned" and not found:
                self.abandoned = True
                told.append("unsent" if self.sent is None else "unknown")
            return found

    asks, one = Queries(1.0, 100), Late("register", (), lambda answer: None, once=True)
    asks.add(one)
    assert (asks.to_send(0.0), told) == ([one], ["unknown"])


def test_a_move_to_the_leader_waits_for_the_queries_that_cannot_be_retried() -> None:
    asks = Queries(1.0, 100)
    sent = query(None, once=True)
    later = query(None, once=True)
    read = query(None)
    asks.add(sent)
    assert asks.to_send(0.0) == [sent]
    asks.prepare_move("leader")
    asks.add(later)
    asks.add(read)
    assert (asks.take_destination(), asks.to_send(0.1)) == (None, [read])
    asks.answered(answer(sent.number), 0.2)
    assert (asks.take_destination(), asks.take_destination()) == ("leader", None)
    assert asks.to_send(0.3) == [later], "the query must be sent even if the leader has no known address"
