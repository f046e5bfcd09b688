"""After a leader or shard function loses its leadership, its blocked calls end early.

Calls that belong to its cleanup keep their full timeouts.
"""

import sqlite3
import threading
from contextlib import ExitStack, closing
from contextvars import copy_context
from dataclasses import replace
from urllib.parse import urlsplit

import pytest

import coord
from coord._features.calls.caller import caller_of
from coord._features.calls.revocation import revoke
from coord._features.locks.hold_state import request_of, state_of
from coord._features.running import lost_terms
from coord._features.running.enclosing import full_timeouts
from real.conformance.deployment import deployment_for, loop_of
from real.conformance.entry_points import ENTRY_POINTS
from support.node_group import STEADY
from support.ports import free_port
from support.tcp_proxy import TcpProxy
from support.waiting import MAX_WAIT, until

#: An outage ends after `MAX_WAIT`, so a call that is not cut short succeeds.
OPTIONS = replace(STEADY, default_timeout=2 * MAX_WAIT)
GRACE = 0.02


@pytest.fixture(autouse=True)
def short_grace(monkeypatch):
    monkeypatch.setattr(lost_terms, "TRAPPED_SECONDS", GRACE)
    monkeypatch.setattr(lost_terms, "CHECK_SECONDS", GRACE)


class Link(TcpProxy):
    def __init__(self, target):
        self.is_up = threading.Event()
        self.is_up.set()
        super().__init__(target)

    def _forward(self, piece, upward, request):
        if not self.is_up.wait(MAX_WAIT):
            self.is_up.set()
        return piece


@pytest.fixture(params=["client", *(pytest.param(name, marks=pytest.mark.posix) for name in ("etcd", "postgres"))])
def remote(request):
    """A coordinator, and an event that partitions it while it is clear."""
    with ExitStack() as stack:
        if request.param == "client":
            address = f"tcp://127.0.0.1:{free_port()}"
        else:
            (entry,) = (entry for entry in ENTRY_POINTS if entry.name == request.param)
            server = stack.enter_context(deployment_for(entry))
            server.start()
            address = server.address
        link = stack.enter_context(closing(Link(urlsplit(address).port)))
        proxied = address.replace(f":{link.target}", f":{link.port}")
        if request.param == "client":  # a client would bypass the link if the member advertised its own address
            stack.enter_context(
                coord.Node("a", bind=address, peers={"a": proxied}, data_dir=None, options=OPTIONS, registry=None)
            )
        here = stack.enter_context(coord.connect(proxied, options=OPTIONS, timeout=MAX_WAIT))
        stack.callback(link.is_up.set)
        yield here, link.is_up


@pytest.fixture
def here():
    with coord.Node(options=OPTIONS, registry=None) as node:
        yield node


def stall(here, seconds=10 * GRACE):
    """Block the member's thread for `seconds`, or until the returned event is set."""
    started = threading.Event()
    resume = threading.Event()
    loop_of(here).post(lambda: (started.set(), resume.wait(seconds), resume.set()))
    assert started.wait(MAX_WAIT)
    return resume


def lose(leadership):
    """End the term without showing that to the calling thread."""
    request = request_of(leadership)
    with full_timeouts():
        assert revoke(caller_of(leadership), request.name, request.session, request.token)
    until(lambda: state_of(leadership).lost.is_set)


def as_leader(here, work):
    until(here.leader_only("work")(lambda leadership: [work(leadership)]))


def test_calls_end_during_a_partition(remote):
    here, is_up = remote

    def work(leadership):
        hold = here.lock("held").acquire()
        is_up.clear()
        threading.Timer(3 * GRACE, state_of(leadership).lose, ("suspended",)).start()
        with pytest.raises(TimeoutError, match="has lost its leadership"):
            here.config.put("key", 1)
        with pytest.raises(coord.Unavailable, match="has lost its leadership"):
            here.config.get("key", linearizable=True)
        with pytest.raises(coord.Unavailable):
            here.config.get("key", min_revision=1 << 40)
        with pytest.raises(coord.OutcomeUnknown):
            hold.release()
        with pytest.raises(coord.LeadershipLost):
            here.lock("free").acquire()
        assert not is_up.is_set()

    as_leader(here, work)


@pytest.mark.parametrize("call", ["write", "register", "decide", "run_transaction", "nested locks"])
def test_calls_on_a_stalled_member_end_early(here, call):
    attempts = []

    def change(tx):
        attempts.append(tx)
        tx.put("key", 1)

    calls = {
        "write": lambda: here.config.put("key", 1),
        "register": lambda: here.register("key").set(1),
        "decide": lambda: here.decide("key", 1),
        "run_transaction": lambda: here.run_transaction(change),
        "nested locks": lambda: here.lock("inner").acquire(),
    }

    def work(leadership):
        outer = here.lock("outer").acquire()
        lose(leadership)
        resume = stall(here, MAX_WAIT)
        with pytest.raises(coord.LeadershipLost if call == "nested locks" else TimeoutError), outer:
            calls[call]()
        assert not resume.is_set()
        resume.set()

    try:
        raise KeyError
    except KeyError:  # the caller's exception does not make the function's calls a cleanup
        as_leader(here, work)
    assert len(attempts) <= 1


def clean_up(here):
    stall(here)
    hold = here.lock("cleanup").acquire()
    stall(here)
    here.config["clean"] = True
    return hold


@pytest.mark.parametrize("reason", ["leading", "stopping", "held", "on_lost", "exception", "thread"])
def test_cleanup_keeps_waiting(here, reason):
    def work(leadership):
        own_flag = threading.Event()
        if reason == "on_lost":
            leadership.on_lost(lambda reason: own_flag.set())
        if reason != "leading":
            lose(leadership)
        if reason == "exception":
            try:
                raise KeyError
            except KeyError:
                clean_up(here)
        elif reason == "thread":
            thread = threading.Thread(target=copy_context().run, args=(clean_up, here))
            thread.start()
            thread.join(MAX_WAIT)
        else:
            assert reason != "stopping" or leadership.stopping.wait(MAX_WAIT)
            assert reason != "held" or not leadership.held()
            assert reason != "on_lost" or own_flag.wait(MAX_WAIT)
            hold = clean_up(here)
            stall(here)
            hold.release()

    as_leader(here, work)
    assert here.config["clean"]


@pytest.mark.parametrize("check", [lambda election: election.is_leader, coord.Election.leader], ids=["own", "any"])
def test_cleanup_keeps_waiting_after_the_election_has_shown_the_loss(here, check):
    election = here.election("watched")
    holds = []

    def work(leadership):
        try:
            lose(leadership)
            until(lambda: not check(election))
            holds.append(clean_up(here))
        finally:
            election.close()

    election.run(work)
    assert holds


def test_a_barrier_keeps_waiting(here):
    def work(leadership):
        barrier = here.barrier("gate")
        lose(leadership)
        stall(here)
        assert barrier.wait(-1)

    as_leader(here, work)


def test_on_revoked_keeps_waiting(here):
    election = here.election("work")
    election.on_elected(lambda leadership: here.config.get("clean") or lose(leadership))
    election.on_revoked(lambda leadership, reason: here.config.get("clean") or clean_up(here))
    election.volunteer()
    until(lambda: here.config.get("clean"))
    assert election.failures == 0


def test_a_job_records_its_success(here):
    runs = []

    @here.once("report", key="today")
    def report(leadership):
        runs.append(leadership)
        lose(leadership)
        stall(here)
        here.config["report"] = 1
        stall(here)

    as_leader(here, report)
    report(None)
    assert len(runs) == 1


def test_a_database_transaction_commits(here, tmp_path):
    def work(leadership):
        with here.transaction() as tx:
            tx.enlist(database, name="orders").execute("INSERT INTO orders VALUES (1)")
            tx.put("orders", 1)
            lose(leadership)
            stall(here)

    with closing(sqlite3.connect(tmp_path / "db", check_same_thread=False)) as database:
        database.executescript("PRAGMA synchronous=FULL; CREATE TABLE orders (id)")
        as_leader(here, work)
        assert database.execute("SELECT id FROM orders").fetchall() == [(1,)]
    assert here.config["orders"] == 1


@pytest.mark.parametrize("form", ["hook", "shard"])
def test_an_early_timeout_is_not_a_failure(here, form, caplog):
    terms = []

    def work(leadership):
        terms.append(leadership)
        if len(terms) == 1:
            lose(leadership)
            resume = stall(here, MAX_WAIT)
            try:
                here.config["key"] = 1
            finally:
                resume.set()
        leadership.stopping.wait(MAX_WAIT)

    if form == "hook":
        here.on_leader(work)
    else:
        here.shards("work", count=1).on_assigned(work)
    until(lambda: "stopped after the loss" in caplog.text)
    counters = loop_of(here).engine.counters
    here.stop()
    assert counters.hook_errors == 0
    assert "raised an exception" not in caplog.text
