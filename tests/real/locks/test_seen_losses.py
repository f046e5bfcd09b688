"""Each way of being shown a loss, against each kind of work. The kinds have different rules on purpose.

- A job that is shown any loss during a stop does not count.
- A leader or shard function that knows of its own loss is cleaning up, so it may wait for a lock.
- A block that knows of the stop may have returned early, so it raises LockLost.
"""

import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context, copy_context
from unittest import mock

import pytest

import coord
from coord._client.stop_state import StopPhase
from coord._extensions.recipes.shards import planner
from coord._features.calls.caller import caller_of
from coord._features.calls.revocation import revoke
from coord._features.locks import leader_watches
from coord._features.locks.hold_state import request_of, state_of
from coord._features.running import lost_terms
from coord._features.running.enclosing import enclosing_works
from real.conformance.deployment import loop_of
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until

GRACE = 0.01


class Scene:
    """A process in which `hold`, `other` and the term of `election` end, without that being shown to the work."""

    def __init__(self, here, way):
        self.here = here
        self.way = way
        self.lock = here.lock("other")
        self.other = self.lock.acquire()
        self.sequencer = self.other.sequencer
        self.election = here.election("election")
        self.watch = here.config.watch("absent")
        self.busy = here.lock("busy").acquire()

    def lose(self, hold):
        """Revoke the hold, and wait until the member's thread has signalled that."""
        request = request_of(hold)
        assert on_another_thread(revoke, caller_of(hold), request.name, request.session, request.token)
        until(lambda: state_of(hold).lost.is_set and on_another_thread(loop_of(self.here).call, lambda: True, MAX_WAIT))

    def lose_the_rest(self):
        self.lose(self.other)
        on_another_thread(self.election.resign)

    def show(self, hold, then):
        """Use the way, and return the result of `then`."""
        self.hold = hold
        if self.way == "handling an exception":
            try:
                raise KeyError
            except KeyError:
                return then()
        with suppress(coord.CoordError):
            TABLE[self.way][0](self)
        return then()


def on_another_thread(function, *arguments, context=None):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit((context or Context()).run, function, *arguments).result(MAX_WAIT)


def await_callback(scene):
    called = threading.Event()
    scene.hold.on_lost(lambda reason: called.set())
    assert called.wait(MAX_WAIT)


def reject_token(scene):
    guard = coord.FenceGuard()
    guard.accept("resource", 2)
    assert not guard.accept("resource", 1)


def iterate(scene):
    if not any(work.job for work in enclosing_works()):  # a stop lets a job wait
        with (
            mock.patch.object(leader_watches, "QUIET_SECONDS", 0.0),
            mock.patch.object(lost_terms, "TRAPPED_SECONDS", GRACE),
        ):
            next(scene.watch)


def assign_event(scene):
    scene.hold.lost = threading.Event()


def as_job(scene):
    """The job's own hold stays valid, and it is shown the loss of another lock."""
    here = scene.here
    scene.election.volunteer()
    until(lambda: scene.election.is_leader)
    hold = here.lock("lock").acquire()

    @here.once("job", key="today")
    def job():
        scene.lose(hold)
        scene.lose_the_rest()
        pool.submit(here.stop)
        until(lambda: caller_of(here).stop_phase >= StopPhase.DRAINING)
        scene.show(hold, lambda: None)

    with ThreadPoolExecutor(1) as pool:
        return raises(coord.LockLost, job)


def may_wait(scene, term):
    def wait():
        with mock.patch.object(lost_terms, "TRAPPED_SECONDS", GRACE):
            return not raises(coord.LeadershipLost, scene.here.lock("busy").acquire, True, 3 * GRACE)

    return scene.show(term, wait)


def as_leader(scene):
    def work(leadership):
        scene.lose(scene.other)
        scene.lose(leadership)
        return may_wait(scene, leadership)

    return in_first_term(work, scene.election.on_elected, scene.election.volunteer)


def as_shard(scene):
    scene.election.volunteer()
    until(lambda: scene.election.is_leader)

    def work(shard):
        scene.lose_the_rest()
        scene.lose(shard)
        return may_wait(scene, shard)

    return in_first_term(work, scene.here.shards("shards", count=1).on_assigned)


def in_first_term(work, register, start=lambda: None):
    result = Future()

    def function(term):
        if not result.done():
            result.set_result(work(term))
        term.stopping.wait(MAX_WAIT)

    register(function)
    start()
    return result.result(MAX_WAIT)


def as_block(scene):
    scene.election.volunteer()
    until(lambda: scene.election.is_leader)

    def block():
        with scene.here.lock("lock") as hold:
            scene.lose_the_rest()
            pool.submit(scene.here.stop)
            until(lambda: state_of(hold).lost.is_set and caller_of(hold).loop.stop_state.signalled.is_set())
            scene.show(hold, lambda: None)

    with ThreadPoolExecutor(1) as pool:
        return raises(coord.LockLost, block)


def raises(error, function, *arguments):
    try:
        function(*arguments)
    except error:
        return True
    return False


KINDS = {"job": as_job, "leader": as_leader, "shard": as_shard, "block": as_block}
ALL = "job leader shard block"

#: Each way, and the kinds of work that count it as being shown a loss.
TABLE = {
    "nothing": (lambda s: None, ""),
    "repr": (lambda s: repr((s.hold, s.lock, s.election)), ""),
    "held": (lambda s: s.hold.held(), ALL),
    "check": (lambda s: s.hold.check(), ALL),
    "token": (lambda s: s.hold.token, ALL),
    "remaining": (lambda s: s.hold.remaining(), ALL),
    "renew": (lambda s: s.hold.renew(5), ALL),
    "release": (lambda s: s.hold.release(), ALL),
    "stopping.is_set": (lambda s: s.hold.stopping.is_set(), ALL),
    "stopping.wait": (lambda s: s.hold.stopping.wait(MAX_WAIT), ALL),
    "lost.is_set": (lambda s: s.hold.lost.is_set(), ALL),
    "on_lost": (await_callback, ALL),
    "an event that is not checked": (lambda s: (s.hold.lost, s.hold.stopping), ""),
    "an assigned event": (assign_event, "block"),
    "held on another thread": (lambda s: on_another_thread(s.hold.held), "block"),
    "held in a copy of the context": (lambda s: on_another_thread(s.hold.held, context=copy_context()), "job block"),
    "held of another hold": (lambda s: s.other.held(), "job"),
    "locked of another lock": (lambda s: s.lock.locked(), "job"),
    "check_sequencer": (lambda s: s.here.check_sequencer(s.sequencer), "job"),
    "a rejected token": (reject_token, "job"),
    "a hook for the session": (lambda s: s.here.session.on_change(lambda *arguments: None), "job"),
    "is_leader": (lambda s: s.election.is_leader, "job leader"),
    "leader": (lambda s: s.election.leader(), "job leader"),
    "a refused lock": (lambda s: s.here.lock("free").acquire(), "block"),
    "an interrupted iteration": (iterate, "leader shard block"),
    "handling an exception": (None, "leader shard"),
}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("way", TABLE)
def test_the_table(way, kind, monkeypatch):
    monkeypatch.setattr(planner, "_STABLE_SECONDS", 0.0)  # assigns the shard without waiting for more workers
    with coord.Node(options=STEADY, registry=None) as here:
        assert KINDS[kind](Scene(here, way)) == (kind in TABLE[way][1].split())
