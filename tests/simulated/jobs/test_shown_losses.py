"""A run whose lease was ever invalid counts as done only if its code never observed a loss through coord's API."""

import math
from contextvars import copy_context
from functools import partial

import pytest

import coord
from coord._client.lease import VALID
from coord._features.running import lost_terms
from coord._platform.clock import clock
from coord.testing import Group
from simulated.jobs.clients import ClientDeployment
from simulated.jobs.deployment import NOON

#: Outage lengths in seconds: a run keeps its hold through the first, and needs a new hold after the second.
RECOVERED = 18
REPLACED = 60


class Worker:
    """A process that leads an election, owns a shard and holds a lock, and checks them in loops of their own."""

    def __init__(self, site):
        self.site = site
        self.here = here = site["b"]
        self.election = here.election("leader")
        self.election.on_elected(partial(self._watch, "term"))
        self.election.volunteer()
        here.shards("shards", count=1).on_assigned(partial(self._watch, "shard"))
        self.lock = here.lock("other")
        self.other = self.lock.acquire()
        site.group.wait_until(lambda: hasattr(self, "term") and hasattr(self, "shard"))
        self.stopping = self.term.stopping
        self.lost = self.term.lost
        self.session = here.session.id
        self.token = self.term.token
        self.sequencer = self.term.sequencer
        self.observation = self.election.observe()
        self.change = here.config.transaction()
        self.change.require(self.term)
        self.change.put("key", 1)
        self.guard = coord.FenceGuard()
        self.guard.accept("resource", self.token + 1)

    def _watch(self, name, term):
        vars(self).setdefault(name, term)
        while term.held() and not term.stopping.wait(1):
            assert self.here.session.state

    def call(self, function, name="job", **options):
        """Start a job on a thread. Return a list that receives the outcome or LockLost."""
        results = []
        job = self.here.once(name, key="today", **options)(function)

        def work():
            try:
                results.append(job.run().outcome)
            except coord.LockLost:
                results.append(coord.LockLost)

        self.site.spawn("b", work)
        self.sleep(1)
        return results

    def sleep(self, seconds):
        self.site.group.run(seconds)

    def until(self, condition):
        while not condition():
            self.sleep(0.5)

    def outage(self, seconds):
        self.site.kill_member("a")
        self.sleep(seconds)
        self.site.take_over("a")
        self.sleep(15)

    def pause(self, seconds):
        self.site.pause("b")
        self.sleep(seconds)
        self.site.resume("b")
        self.sleep(15)

    def is_done(self):
        return self.here.config.get("coord/once/job/today", linearizable=True)["state"] == "done"


@pytest.fixture
def worker():
    with ClientDeployment(NOON, members=1, workers=2) as site:
        yield Worker(site)


def raises(function, *arguments):
    try:
        function(*arguments)
    except coord.OwnershipError, coord.NotHeld:
        return True
    return False


def polled(has_seen):
    return lambda w: w.until(lambda: has_seen(w))


def called(register):
    def function(w):
        calls = []
        register(w)(lambda *arguments: calls.append(arguments))
        w.until(lambda: calls)

    return function


DURING = {
    "held": polled(lambda w: not w.other.held()),
    "check": polled(lambda w: raises(w.other.check)),
    "min_remaining": polled(lambda w: raises(w.other.check, 6)),
    "remaining": polled(lambda w: w.other.remaining() < 2),
    "stopping": lambda w: w.other.stopping.wait(),
    "a saved stopping event": polled(lambda w: w.stopping.is_set()),
    "a saved lost event": lambda w: w.lost.wait(),
    "a shard": polled(lambda w: w.shard.stopping.is_set()),
    "is_leader": polled(lambda w: not w.election.is_leader),
    "a copied context": polled(lambda w: not copy_context().run(w.term.held)),
    "leader_only": polled(lambda w: not w.here.leader_only("leader", otherwise="skip")(lambda: True)()),
    # The request is queued before the outage, and its timeout ends after the lease has run out.
    "locked": lambda w: w.here.locked("other", on_busy="skip", timeout=23)(lambda: None)(),
    "jeopardy": polled(lambda w: w.here.session.state != "VALID"),
    "suspended": polled(lambda w: w.here.session.state == "SUSPENDED"),
    "session.remaining": polled(lambda w: not w.here.session.remaining()),
    "on_change": called(lambda w: w.here.session.on_change),
    "on_lost": called(lambda w: w.term.on_lost),
    "on_revoked": called(lambda w: w.election.on_revoked),
    "on_jeopardy": called(lambda w: w.election.on_jeopardy),
    "an inner job": lambda w: raises(w.here.once("inner", key="1")(lambda: w.stopping.wait())),
}
AFTERWARDS = {
    "session.id": lambda w: w.here.session.id != w.session,
    "leader": lambda w: w.here.election("leader").leader().token != w.token,
    "observe": lambda w: next(w.observation).token != w.token,
    "owners": lambda w: 0 in w.here.shards("shards", count=1).owners(),
    "check_sequencer": lambda w: not w.here.check_sequencer(w.sequencer),
    "locked": lambda w: not w.lock.locked(),
    "release": lambda w: raises(w.lock.release),
    "downgrade": lambda w: raises(w.other.downgrade),
    "require": lambda w: raises(w.change.commit),
    "accept": lambda w: not w.guard.accept("resource", w.token),
    "StaleToken": lambda w: raises(w.guard.check, "resource", w.token),
}


@pytest.mark.parametrize("seconds", [RECOVERED, REPLACED])
def test_a_run_that_returns_at_a_loss_does_not_count(worker, seconds):
    results = {name: worker.call(partial(function, worker), name) for name, function in DURING.items()}
    worker.outage(seconds)
    assert results == {name: [coord.LockLost] for name in DURING}
    states = {record["state"] for record in worker.here.config.values("coord/once/", linearizable=True)}
    assert states == {"running"}


@pytest.mark.parametrize("name", AFTERWARDS)
def test_a_run_that_learns_of_a_loss_after_it_has_resumed_does_not_count(worker, name):
    seen = []
    results = worker.call(lambda: worker.sleep(35) or seen.append(AFTERWARDS[name](worker)))
    worker.pause(25)
    assert (seen, results) == ([True], [coord.LockLost])
    assert not worker.is_done()


@pytest.mark.parametrize("check", [lambda hold: not hold.held(), lambda hold: hold.stopping.is_set()])
def test_a_loss_of_the_jobs_own_hold_is_detected_on_any_thread(worker, check):
    def job(hold):
        ended = []
        worker.site.spawn("b", lambda: ended.append(worker.until(lambda: check(hold))))
        worker.until(lambda: ended)

    results = worker.call(job)
    worker.outage(RECOVERED)
    assert results == [coord.LockLost]


@pytest.mark.parametrize(("attempts", "outcome"), [(1, "given_up"), (2, "ran")])
def test_repeats_obey_attempts(worker, attempts, outcome):
    worker.call(lambda hold: hold.stopping.wait(), attempts=attempts)
    worker.outage(RECOVERED)
    assert worker.call(lambda: None, attempts=attempts) == [outcome]


@pytest.mark.parametrize("fault", [Worker.outage, Worker.pause])
@pytest.mark.parametrize("seconds", [RECOVERED, REPLACED])
def test_a_plain_job_beside_a_leader_loop_a_shard_and_a_careful_job_counts(worker, fault, seconds):
    never_led = worker.here.election("another")

    def job():
        assert worker.election.is_leader and not worker.stopping.is_set()
        with worker.here.lock("brief") as released:
            pass
        until = worker.site.now + seconds + 10
        while worker.site.now < until:
            assert not never_led.is_leader and not released.held()
            repr((worker.election, worker.term, worker.lock, worker.here.session))  # as an error tracker does
            worker.sleep(1)
        worker.here.once("inner", key="1")(lambda: worker.term.held())()

    careful = worker.call(lambda: worker.stopping.wait(), "careful")
    plain = worker.call(job)
    fault(worker, seconds)
    assert (plain, careful) == (["ran"], [coord.LockLost])


def test_a_function_that_only_finds_its_hold_valid_counts(worker):
    results = worker.call(lambda hold: [hold.stopping.is_set(), worker.sleep(28), hold.check(), hold.lost.is_set()])
    worker.outage(RECOVERED)
    assert results == ["ran"]


def test_a_term_that_ended_before_the_run_is_not_its_loss(worker):
    worker.election.resign()
    results = worker.call(lambda: worker.sleep(15) or worker.election.is_leader)
    worker.outage(RECOVERED)
    assert results == ["ran"]


def test_a_hold_that_was_lost_before_the_run_is_not_its_loss(worker):
    lock = worker.here.lock("short", ttl=1)
    lock.acquire()
    worker.sleep(2)
    results = worker.call(lambda: lock.locked() or worker.sleep(15))
    worker.outage(RECOVERED)
    assert results == ["ran"]


def test_a_loss_does_not_matter_if_the_lease_stays_valid_during_the_run(worker):
    worker.outage(RECOVERED)
    assert worker.call(lambda: worker.term.held()) == ["ran"]


def test_a_run_that_returns_because_a_shutdown_ends_the_leadership_does_not_count(worker):
    careful = worker.call(lambda: worker.stopping.wait())
    plain = worker.call(lambda: worker.sleep(5), "plain")
    worker.site.spawn("b", worker.here.stop)
    worker.sleep(10)
    assert (plain, careful) == (["ran"], [coord.LockLost])
    assert worker.site["a"].once("job", key="today")(lambda: None).run().outcome == "ran"


def test_checks_by_the_test_kit_on_the_thread_of_a_job_do_not_count():
    with Group(virtual=True, seed=1) as group:
        here = group.leader()
        other = here.lock("other").acquire()

        @here.once("job", key="today")
        def job():
            group.partition(*group.names)
            group.after(12, other.held)
            group.after(13, group.heal)
            group.run(20)

        assert job.run().outcome == "ran"


def test_an_attempt_is_shortened_only_if_the_lease_is_late_and_the_function_is_not_cleaning_up():
    """The etcd backend asks for this deadline before each attempt of a request."""

    def is_shortened():
        return lost_terms.attempt_deadline(loop, clock(), math.inf) < math.inf

    def work(leadership):
        seen.append(is_shortened())
        group.partition([here])
        while loop.engine.lease.state(loop.clock()) == VALID:
            group.run(0.1)
        seen.append(is_shortened())
        try:
            raise ValueError
        except ValueError:
            seen.append(is_shortened())
        group.heal()
        raise SystemExit  # a return would start another campaign

    seen = []
    with Group(members=3, virtual=True) as group:
        here = group.leader()
        loop = here.config._caller.running_loop()
        with pytest.raises(SystemExit):
            here.election("leader").run(work)
    assert seen == [False, True, False]
