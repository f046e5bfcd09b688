"""Leader and shard functions that yield. They are async generators on `coord.aio`, and regular ones elsewhere."""

import threading
from functools import partial
from queue import SimpleQueue

import pytest

import coord
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._features.elections.transfers.listing import list_elections
from coord._features.elections.transfers.operation import transfer
from real.conformance.holds import catch_up, in_thread
from support.shard_workers import short_delays  # noqa: F401
from support.slow import slow
from support.waiting import MAX_WAIT, until
from support.yielding import yielding

COVERS = (coord.Election, coord.Shards)
#: `on_leader` has no `lock_delay`, and its candidate lasts until the coordinator stops.
NAMED_FORMS = ["on_elected", "on_assigned"]
#: Longer than any test waits.
LONG = 10 * MAX_WAIT


@pytest.fixture
def name(prefix):
    return prefix.replace("/", "-term")


def declare(coordinator, form, name, function):
    """Register `function` and campaign. Return the election or the shard set."""
    if form == "on_leader":
        assert coordinator.on_leader(function) is function
        return coordinator.election("leader")
    if form == "on_assigned":
        shards = coordinator.shards(name, count=1, lock_delay=0, stop_timeout=LONG)
        assert shards.on_assigned(function) is function
        return shards
    election = coordinator.election(name, lock_delay=0, stop_timeout=LONG)
    assert election.on_elected(function) is function
    election.volunteer()
    return election


class Steps:
    """Records the steps of a yielding function and its successor. The cleanup lasts until `may_end` is set."""

    def __init__(self, entry, *, is_slow=False):
        self._steps = SimpleQueue()
        self.put = self._steps.put
        self.may_end = threading.Event()
        if not is_slow:
            self.may_end.set()
        self.function = yielding(lambda: self.put("started") or self._stop, is_async=entry.is_aio)
        self.successor = yielding(lambda: self.put("successor") or (lambda: None), is_async=False)

    def _stop(self):
        self.put("stopping")
        assert self.may_end.wait(MAX_WAIT)
        self.put("stopped")

    def expect(self, *steps):
        assert tuple(self._steps.get(timeout=MAX_WAIT) for _ in steps) == steps

    def are_over(self):
        return self._steps.empty()


def transfer_to(other, name):
    caller = caller_of(other)
    lookup = partial(list_elections, caller, timeout=MAX_WAIT)
    until(lambda: lookup(name)[0]["candidates"], "a second candidate")
    return transfer(CoordinatorStore(caller), lookup, name, None, MAX_WAIT).transferred


def hand_over(here, other, entry, form, name, ending):
    """End the first term, and check that its lock is held until the cleanup has finished."""
    steps = Steps(entry, is_slow=True)
    handle = declare(here, form, name, steps.function)
    steps.expect("started")
    lock = f"shard:{name}/0" if form == "on_assigned" else f"election:{handle.name}"

    def queue():
        return caller_of(catch_up(other)).view.lock(lock).queue

    if form != "on_assigned":
        successor = declare(other, "on_elected", handle.name, steps.successor)
        until(queue, "the successor to be queued")
        assert handle.is_leader
    assert steps.are_over(), "the cleanup has started during the term"

    if ending == "transfer":
        ended = in_thread(transfer_to, other, handle.name)
    else:
        ended = in_thread(partial(here.stop, MAX_WAIT) if ending == "stop" else getattr(handle, ending))
    try:
        steps.expect("stopping")
        if form == "on_assigned":  # any earlier, and the item might have moved by itself
            successor = declare(other, form, name, steps.successor)
        until(queue, "the successor to be queued")
        other.config.put("other", 1)  # leaves time for a wrong release
        assert queue() and steps.are_over() and not ended.done()
    finally:
        steps.may_end.set()
    steps.expect("stopped", "successor")
    assert ended.result(MAX_WAIT) is not False
    if ending == "transfer":  # the former leader still campaigns
        assert handle.resign()
    assert successor.close()
    if form == "on_leader":
        here.stop(MAX_WAIT)
    assert steps.are_over()


@pytest.mark.smoke
@pytest.mark.parametrize("form", NAMED_FORMS)
def test_the_successor_waits_for_the_cleanup(here, other, entry, name, form):
    hand_over(here, other, entry, form, name, "close")


@pytest.mark.parametrize(
    ("form", "ending"),
    [("on_elected", "transfer"), *slow(("on_elected", "resign"), ("on_leader", "resign"), ("on_leader", "transfer"))],
)
def test_a_leader_that_steps_down_cleans_up_first(here, other, entry, name, form, ending):
    hand_over(here, other, entry, form, name, ending)


@pytest.mark.not_on("single")
@pytest.mark.parametrize("form", ["on_leader", *slow(*NAMED_FORMS)])
def test_a_stop_waits_for_the_cleanup(here, other, entry, name, form):
    hand_over(here, other, entry, form, name, "stop")


@pytest.mark.parametrize("form", NAMED_FORMS)
def test_a_loss_runs_the_cleanup_before_the_next_term_starts(here, entry, name, form, lose_session):
    steps = Steps(entry)
    handle = declare(here, form, name, steps.function)
    steps.expect("started")
    for _ in range(2):
        lose_session(here)
        steps.expect("stopping", "stopped", "started")
    assert handle.close()
    steps.expect("stopping", "stopped")
    assert steps.are_over()


@pytest.mark.slow
@pytest.mark.parametrize("form", NAMED_FORMS)
def test_the_function_gets_its_leadership_which_is_still_held_after_yield(here, entry, name, form):
    states = SimpleQueue()

    def record(leadership):
        states.put((leadership.held(), leadership.stopping.is_set()))

    def regular(leadership):
        record(leadership)
        yield
        record(leadership)

    async def asynchronous(leadership):
        record(leadership)
        yield
        record(leadership)

    handle = declare(here, form, name, asynchronous if entry.is_aio else regular)
    assert states.get(timeout=MAX_WAIT) == (True, False)
    assert handle.close()
    assert states.get_nowait() == (True, True)


@pytest.mark.slow
@pytest.mark.parametrize("form", NAMED_FORMS)
def test_a_failed_cleanup_is_logged_and_releases_the_lock(here, other, entry, name, form, caplog):
    steps = Steps(entry)

    def fail():
        raise KeyError("a broken cleanup")

    handle = declare(here, form, name, yielding(lambda: steps.put("started") or fail, is_async=entry.is_aio))
    steps.expect("started")
    assert handle.close()
    until(lambda: "a broken cleanup" in caplog.text, "the log record")
    successor = declare(other, form, name, steps.successor)
    steps.expect("successor")
    assert successor.close()


@pytest.mark.slow
@pytest.mark.parametrize("form", ["on_leader", "on_elected"])
def test_a_leader_function_that_yields_needs_no_parameter(here, entry, fork, name, form):
    steps = Steps(entry)

    def regular():
        steps.put("started")
        yield
        steps.put("stopped")

    async def asynchronous():
        steps.put("started")
        yield
        steps.put("stopped")

    fork(here.stop)
    handle = declare(here, form, name, asynchronous if entry.is_aio else regular)
    steps.expect("started")
    assert handle.resign()
    steps.expect("stopped")
    here.stop(MAX_WAIT)
    assert steps.are_over()
