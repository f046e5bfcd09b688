"""The decorators `locked`, `leader_only` and `on_leader`, and what they share with `once`."""

from __future__ import annotations

import inspect
import itertools
from queue import SimpleQueue

import pytest

import coord
from coord._extensions.jobs.once import records
from real.conformance.holds import election_lock, idle, in_thread, in_threads, once_answered, sync, take
from support.waiting import MAX_WAIT, until


@pytest.fixture
def name(prefix):
    return f"{prefix}job"


# -- locked


def test_a_locked_function_holds_the_lock_during_each_call(here, fork, name):
    @here.locked(name)
    def add(a, b=2, *, hold):
        return a + b, hold.held(), here.lock(name).locked()

    fork()
    assert add(1) == (3, True, True)
    assert add(1, b=1) == (2, True, True)
    assert idle(here, name)
    assert here.locked(name)(lambda: here.lock(name).locked())() is True
    with pytest.raises(ZeroDivisionError):
        here.locked(name)(lambda: 1 // 0)()
    assert idle(here, name)


def test_a_call_without_an_answer_is_not_skipped(here, name, monkeypatch):
    work = here.locked(name, on_busy="skip", timeout=0.01)(lambda: pytest.fail("the function ran"))
    job = here.once(name, key="monday", on_busy="wait", timeout=0.01)(lambda: pytest.fail("the job ran"))
    assert not here.lock(name).locked()  # starts a lazy coordinator
    monkeypatch.setattr("coord._features.locks.lock.send_acquire", lambda *arguments: ())
    for call in (work, job.run):
        with pytest.raises(coord.Unavailable, match="no answer"):
            call()
    assert here.lock(name).acquire(timeout=0.01) is None


def test_on_busy_skips_raises_or_waits(here, other, name):
    calls = []

    def work():
        calls.append(1)
        return "done"

    with other.lock(name):
        assert here.locked(name, on_busy="skip")(work)() is None
        assert once_answered(here.locked(name, on_busy="skip", timeout=0.3)(work)) is None
        for options in ({"on_busy": "raise"}, {"timeout": 0.01}):
            with pytest.raises(coord.LockTimeout, match="work was not called"):
                here.locked(name, **options)(work)()
        until(lambda: here.lock(name).describe().waiting == (), "an empty queue")
        waiter = in_thread(here.locked(name)(work))
        until(lambda: here.lock(name).describe().waiting, "the call to wait")
        assert calls == []
    assert waiter.result(MAX_WAIT) == "done"
    for on_busy in ("skip", "raise"):
        assert here.locked(name, on_busy=on_busy)(work)() == "done"
    assert len(calls) == 3
    with pytest.raises(
        coord.ConfigurationError, match=r"""on_busy='ignore' is invalid\. Pass "wait", "skip" or "raise"\."""
    ):
        here.locked(name, on_busy="ignore")


def test_locked_passes_its_options_to_the_lock(here, name):
    with take(here, name, shared=True):
        assert here.locked(name, shared=True, on_busy="raise")(lambda hold: hold.shared)()
    with take(here, name, permits=2):
        assert here.locked(name, permits=2, on_busy="raise")(lambda hold: hold.slot)() == 1
    assert 0 < here.locked(name, ttl=30)(lambda hold: hold.remaining())() < 30


def test_a_locked_function_is_not_reentrant(here, name):
    @here.locked(name)
    def work(times):
        if times:
            work(times - 1)

    work(0)
    with pytest.raises(coord.AlreadyHeld, match="not re-entrant"):
        work(1)
    assert not here.lock(name).locked()


def test_a_locked_function_reports_the_loss_of_its_lock(here, name, lose_session):
    with pytest.raises(coord.LockLost, match="expired"):
        here.locked(name, lock_delay=0)(lambda hold: lose_session(here) or hold.lost.wait(MAX_WAIT))()


# -- leader_only and on_leader


def test_leader_only_runs_in_the_leader_alone(here, other, name):
    @here.leader_only(name)
    def job(what, *, leadership=None):
        return what, leadership.token

    strict, election = here.leader_only(name, otherwise="raise")(lambda: "done"), here.election(name)
    with other.election(name).lead():
        election.volunteer()
        assert job("x") is None
        with pytest.raises(coord.NotHeld, match="was not called"):
            strict()
    until(lambda: election.is_leader)
    assert (job("x"), strict()) == (("x", election.leader().token), "done")
    assert election.resign()
    assert job("x") is None, "a call does not undo the resignation"
    with election.lead() as leadership:
        assert job("y") == ("y", leadership.token)
    with pytest.raises(coord.ConfigurationError, match="otherwise="):
        here.leader_only(name, otherwise="wait")


def test_the_first_call_of_leader_only_waits_for_a_new_candidate(here, name):
    election, job = here.election(name), here.leader_only(name)(lambda: "done")
    election.volunteer()
    assert job() == "done"
    election.close()


def test_leader_only_and_on_leader_campaign_by_themselves(here, other, fork, name):
    calls, blocker = SimpleQueue(), other.election("leader")
    job = here.leader_only(name, lock_delay=0)(lambda: "done")
    tick = here.leader_only("leader")(lambda leadership: leadership.token)

    def first(leadership):
        calls.put(("first", leadership.token))

    blocker.volunteer()
    until(lambda: blocker.is_leader)
    assert here.on_leader(first) is first
    with pytest.raises(coord.ConfigurationError, match="second on_leader function"):
        here.on_leader(lambda leadership: calls.put(("second", leadership.token)))
    fork(lambda: (here.stop(), other.stop()))

    assert in_threads(*[job] * 4) == ["done"] * 4, "the first calls wait for the election"
    blocker.close()
    assert calls.get(timeout=MAX_WAIT) == ("first", tick())
    assert here.election("leader").is_leader
    assert other.election("leader").leader().value is None
    assert election_lock(here, "leader").queue == [], "the decorators did not share one candidate"
    here.stop()
    with pytest.raises(coord.ClosedError):
        job()


@pytest.mark.only_on("open", "worker", "helper", "fork")
def test_decorators_continue_after_a_restart_and_holds_do_not(here, name):
    terms, lock = SimpleQueue(), here.lock(f"{name}-2")
    here.on_leader(lambda leadership: terms.put(leadership))
    decorators = here.locked(name), here.leader_only(name), here.once(name, key=lambda: f"{here.session.id}")
    functions = [decorate(lambda: "done") for decorate in decorators]
    assert [function() for function in functions] == ["done"] * 3
    old, hold = terms.get(timeout=MAX_WAIT), lock.acquire()
    here.stop()
    with here:
        assert terms.get(timeout=MAX_WAIT).held()
        assert [function() for function in functions] == ["done"] * 3
        with lock as again:
            assert (again.held(), hold.held(), old.held()) == (True, False, False)
        assert terms.empty()


# -- what all decorators share


@pytest.fixture
def decorators(here, name):
    """`locked`, `once` and `leader_only`. The caller must lead the election `name` for the last one."""
    keys = map(str, itertools.count())
    return here.locked(name), here.once(name, key=lambda: next(keys)), here.leader_only(name)


def test_a_decorated_function_accepts_the_arguments_of_its_signature(here, name, decorators):
    def holder(self, hold, place, copies=1):
        """Writes it."""
        return self, hold.held(), place, copies

    def leader(self, leadership, place, copies=1):
        """Writes it."""
        return self, leadership.held(), place, copies

    with here.election(name).lead():
        for decorate, function in zip(decorators, (holder, holder, leader), strict=True):
            report = decorate(function)
            assert (report.__name__, report.__doc__) == (function.__name__, "Writes it.")
            assert list(inspect.signature(report).parameters) == ["self", "place", "copies"]
            instance = type("Reports", (), {"write": report})()
            assert instance.write("there", 2) == (instance, True, "there", 2)
            assert instance.write(place="there") == (instance, True, "there", 1)
            with pytest.raises(TypeError, match="place"):
                instance.write()


def test_annotations_are_not_evaluated(here, name, decorators):
    """Only a type checker may know their names. That needs no `from __future__` import."""
    source = "def work(*, hold: Unknown.Hold = None, leadership: Unknown = None): return (hold or leadership).held()"
    namespace = {}
    exec(compile(source, "<application>", "exec", dont_inherit=True), namespace)
    with here.election(name).lead():
        assert [decorate(namespace["work"])() for decorate in decorators] == [True] * 3


def test_functions_that_cannot_be_run_are_rejected(here, name, decorators, entry):
    async def coroutine(*arguments):
        """Never run."""

    def generator(*arguments):
        yield 1

    async def both(*arguments):
        yield 1

    election = here.election(name)
    may_yield = here.on_leader, election.on_elected
    hooks = (*may_yield, election.on_revoked, election.on_jeopardy, election.run)
    for accept in (*decorators, *hooks, election.observe):
        functions = [] if entry.is_aio else [both, coroutine]
        if accept not in may_yield:
            functions += [generator, both]
        for function in functions:
            with pytest.raises(TypeError, match=function.__name__):
                accept(function)
        with pytest.raises(TypeError, match="3"):
            accept(3)
    for function in (lambda hold, /: None, lambda *hold: None):
        with pytest.raises(TypeError, match="cannot be passed to it by keyword"):
            here.locked(name)(function)


def test_returning_a_generator_or_an_unawaited_coroutine_is_an_error(here, name, decorators, entry):
    async def coroutine():
        pytest.fail("it ran after the release")

    hidden = [lambda: (line for line in "ab")] + [lambda: coroutine()] * (not entry.is_aio)
    with here.election(name).lead():
        for decorate in decorators:
            for function in hidden:
                with pytest.raises(TypeError, match="returned"):
                    decorate(function)()
    assert [run.state for run in records(sync(here).config, name)] == ["failed"] * len(hidden)
    assert idle(here, name)


def test_a_name_may_depend_on_the_arguments(here, prefix):
    def name(customer):
        return f"{prefix}{customer}"

    charge = here.locked(name, on_busy="skip")(lambda customer, amount, hold: hold.name)
    with here.lock(name("ann")):
        assert (charge("ann", 1), charge(amount=1, customer="bob")) == (None, name("bob"))
    bill = here.once(name, key="monday")(lambda customer: customer)
    assert [bill("ann"), bill("bob"), bill("ann")] == ["ann", "bob", None]
    with pytest.raises(TypeError, match="not formatted"):
        here.locked(name("{customer}"))(lambda customer: None)
    assert here.locked(lambda: name("{customer}"))(lambda customer, hold: hold.name)("ann") == name("{customer}")
