"""The minimum revision that a client's cache must reach before it can be read."""

import itertools
from functools import partial

import pytest

from coord._client.remote.caches import Caches
from coord._consensus.wire.client_messages import DENIED, OK, QueryRequest, QueryResponse, WatchRequest, WatchUpdate
from coord.errors import ClosedError
from pure.client.scripted_member import Harness
from support.interruptions import at_line


def test_the_minimum_revision_never_decreases_when_two_threads_raise_it():
    for line in itertools.count():
        caches = Caches(["k"], None)
        if not at_line(line, partial(caches.saw, 7), partial(caches.saw, 5), Caches.saw):
            break
        assert caches._floor.value == 7
    assert line > 3


@pytest.fixture
def harness():
    """A client whose copy of "k" is at revision 5."""
    made = Harness()
    made.open()
    made.caches = Caches(["k"], lambda function: function())
    made.caches.begin(made.remote)
    made.iterate()
    (watch,) = made.heard(WatchRequest)
    made.hear(WatchUpdate(watch.number, (5, "", True), (5, "", False), []))
    assert made.caches.copy_of("k", 0) is not None
    return made


def absent_at(harness, index):
    """Simulate a response at log index `index` that reports an absent key. Return the queries that follow."""
    harness.remote.seen.raise_to(index)
    harness.caches.doubt()
    harness.iterate()
    return queries(harness)


def queries(harness):
    """Return the requests that the client has sent, except pings, which are not tracked as a `Query`."""
    return [ask for ask in harness.heard(QueryRequest) if ask.number in harness.remote.queries._in_flight]


def test_one_query_at_a_time_until_the_newest_response_has_its_revision(harness):
    (first,) = absent_at(harness, 10)
    assert absent_at(harness, 20) == []
    harness.hear(QueryResponse(first.number, 10, OK, (5, 0)))
    assert harness.caches.copy_of("k", 0) is None
    harness.iterate()
    (second,) = queries(harness)
    assert (first.min_index, second.min_index) == (10, 20)
    harness.hear(QueryResponse(second.number, 20, OK, (5, 0)))
    assert harness.caches.copy_of("k", 0) is not None


def test_a_refused_query_is_retried_after_the_next_response(harness):
    (asked,) = absent_at(harness, 10)
    harness.hear(QueryResponse(asked.number, 10, DENIED, "read"))
    assert harness.caches.copy_of("k", 0) is None
    assert len(absent_at(harness, 10)) == 1


def test_the_client_may_stop_while_a_query_is_in_flight(harness):
    absent_at(harness, 10)
    harness.remote.end(ClosedError("stopped"))
    assert harness.caches.copy_of("k", 0) is None
