"""`start()` on a running `coord.open` handle, and a restart after `stop()`."""

import sqlite3
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import Queue

import pytest

import coord
from coord._backends.client import ClientBackend
from coord._backends.shared import SharedBackend
from coord._consensus.names import ELECTION
from coord._lifecycle import lifecycle
from real.opening.fixtures import SMALL, Opener
from support.waiting import MAX_WAIT, until


@pytest.mark.parametrize("lazy", [False, True])
def test_start_does_nothing_on_a_running_handle(opened: Opener, lazy: bool) -> None:
    here = opened(lazy=lazy)
    hold = here.lock("x").acquire()
    session = here.session.id
    assert here.start() is here
    assert here.session.id == session
    assert hold.held()


def test_restart_opens_a_new_session_and_old_holds_stay_lost(opened: Opener) -> None:
    here = opened()
    config, lock, name = here.config, here.lock("x"), here.name
    config["k"] = 1
    old, session = lock.acquire(), here.session.id
    token = old.token
    here.stop()
    with pytest.raises(coord.ClosedError):
        config["k"]
    with here:
        assert (config["k"], here.name) == (1, name)
        assert here.session.id != session
        with lock as hold:
            assert hold.token > token
            assert not old.held()
    with pytest.raises(coord.ClosedError):
        config["k"] = 2


@pytest.mark.parametrize("lazy", [False, True])
def test_decorators_work_in_every_run(opened: Opener, lazy: bool) -> None:
    here = opened(lazy=lazy)
    terms: Queue[coord.Leadership] = Queue()
    here.on_leader(lambda leadership: (yield terms.put(leadership)))
    job = here.once("job", key="none")(lambda: "ran")
    locked = here.locked("x")(lambda: "locked")
    leading = here.leader_only("jobs")(lambda: "led")
    for run in range(3):
        with here:
            assert terms.get(timeout=MAX_WAIT).held()
            assert (job(key=str(run)), locked(), until(leading, "the handle leads")) == ("ran", "locked", "led")
        for call in (job, locked, leading):
            with pytest.raises(coord.ClosedError):
                call()
    assert terms.empty()


def test_session_callback_health_check_and_recovery_continue(opened: Opener, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coord.Options, "keepalive", 0.05)  # the interval of the health check
    checked, connected = threading.Event(), threading.Event()
    states: Queue[str] = Queue()
    here = opened(healthcheck=lambda: checked.set() or True)
    here.session.on_change(states.put)
    here.transactions.register("db", connect=lambda: connected.set() or sqlite3.connect(":memory:"))
    assert connected.wait(MAX_WAIT)
    for _ in range(2):
        here.config["k"] = 1
        here.stop()
        until(lambda: states.get(timeout=MAX_WAIT) == here.session.EXPIRED, "the end of the session is reported")
        checked.clear()
        connected.clear()
        here.start()
        assert checked.wait(MAX_WAIT)
        assert connected.wait(MAX_WAIT)


def test_watches_and_memberships_end_at_stop_and_handles_can_be_used_again(opened: Opener) -> None:
    here = opened()
    ends: Queue[coord.CoordError | None] = Queue()
    events: list[coord.Event] = []
    here.config.watch("k", callback=events.append, on_end=ends.put)
    party, barrier, election = here.party("p"), here.double_barrier("b", 1), here.election("e")
    observation = election.observe()
    assert next(observation) is None
    party.join()
    assert barrier.enter()
    here.stop()
    assert isinstance(ends.get(timeout=MAX_WAIT), coord.ClosedError)
    here.start()
    here.config["k"] = 1
    with pytest.raises(coord.ClosedError):
        next(observation)
    assert (party.joined, party.members(), events) == (False, {}, [])
    party.join()
    assert list(party) == [here.name]
    assert barrier.enter() and barrier.leave()


def test_only_candidates_that_volunteered_before_the_start_campaign_again(opened: Opener) -> None:
    here = opened(lazy=True)
    early, late, resigned, closed = (here.election(name) for name in ("early", "late", "resigned", "closed"))
    for election in (early, resigned, closed):
        election.volunteer()
    with here:
        late.volunteer()
        until(lambda: late.is_leader, "the late candidate leads")
        resigned.resign()
        closed.close()
    with here:
        until(lambda: early.is_leader, "the early candidate leads again")
        assert [repr(one).rpartition(", ")[2] for one in (late, resigned)] == ["not campaigning>"] * 2
        with late.lead(MAX_WAIT) as leadership:
            assert leadership.held()
        with pytest.raises(coord.ClosedError):
            closed.volunteer()


def test_a_candidate_campaigns_again_only_after_the_work_of_the_previous_run(opened: Opener) -> None:
    here = opened(lazy=True)
    election, finish = here.election("e", lock_delay=0.0), threading.Event()
    terms: Queue[coord.Leadership] = Queue()
    election.on_elected(lambda leadership: (terms.put(leadership), finish.wait(MAX_WAIT)))
    election.volunteer()
    here.start()
    terms.get(timeout=MAX_WAIT)
    here.stop(0.1)
    here.start()
    here.config["k"] = 1  # a request for the election's lock would have come first
    assert not here._caller.view.lock(ELECTION + "e").queue
    finish.set()
    until(lambda: here._caller.view.lock(ELECTION + "e").queue, "the candidate queues behind its old session")


def test_a_lazy_handle_that_was_stopped_before_its_first_use_can_be_started(opened: Opener) -> None:
    here = opened(lazy=True)
    leading = here.leader_only("jobs")(lambda: "led")
    here.stop()
    with pytest.raises(coord.ClosedError):
        leading()
    with here:
        assert until(leading, "the handle leads") == "led"


def test_a_failed_restart_leaves_the_handle_stopped(opened: Opener, directory: Path) -> None:
    here = opened(lazy=True)
    here.stop()
    (directory / "data").write_text("not a directory")
    with pytest.raises(coord.ConfigurationError):
        here.start()
    (directory / "data").unlink()
    with pytest.raises(coord.ClosedError):
        here.config["k"] = 1
    here.start().config["k"] = 1


def test_a_lazy_handle_retries_after_its_client_has_failed_to_attach(
    opened: Opener, monkeypatch: pytest.MonkeyPatch
) -> None:
    here, led = opened(lazy=True), threading.Event()
    here.on_leader(lambda leadership: (yield led.set()))
    with monkeypatch.context() as patch:
        patch.setattr(ClientBackend, "_await_attached", lambda *arguments: False)
        with pytest.raises(coord.Unavailable):
            here.config["k"] = 1
    here.config["k"] = 1
    assert led.wait(MAX_WAIT)


def test_start_waits_for_a_stop_in_progress(opened: Opener) -> None:
    here, finish = opened(), threading.Event()
    terms: Queue[coord.Leadership] = Queue()
    here.on_leader(lambda leadership: (terms.put(leadership), finish.wait(MAX_WAIT)))
    first = terms.get(timeout=MAX_WAIT)
    with ThreadPoolExecutor(2) as threads:
        stopping = threads.submit(here.stop, MAX_WAIT)
        assert first.stopping.wait(MAX_WAIT)
        with pytest.raises(coord.Unavailable, match="still stopping"):
            here.start(0.01)
        starting = threads.submit(here.start, MAX_WAIT)
        finish.set()
        stopping.result(MAX_WAIT)
        starting.result(MAX_WAIT)
    assert terms.get(timeout=MAX_WAIT).held()


def test_a_stop_at_the_beginning_of_a_restart_is_not_lost(opened: Opener, monkeypatch: pytest.MonkeyPatch) -> None:
    here, forget_lifetime = opened(), SharedBackend.forget_lifetime
    here.stop()

    def interrupted(backend: SharedBackend, forked: bool) -> None:
        here.stop()  # as from a signal handler or another thread
        forget_lifetime(backend, forked)

    with monkeypatch.context() as patch:
        patch.setattr(SharedBackend, "forget_lifetime", interrupted)
        with pytest.raises(coord.ClosedError):
            here.start()
    with pytest.raises(coord.ClosedError):
        here.config["k"] = 1
    here.start().config["k"] = 1


def test_a_first_use_waits_for_another_start_only_until_its_timeout(
    opened: Opener, monkeypatch: pytest.MonkeyPatch
) -> None:
    here, begin_lifetime = opened(lazy=True), SharedBackend.begin_lifetime
    starting, finish = threading.Event(), threading.Event()

    def slow(backend: SharedBackend, timeout: float) -> None:
        starting.set()
        finish.wait(MAX_WAIT)
        begin_lifetime(backend, timeout)

    monkeypatch.setattr(SharedBackend, "begin_lifetime", slow)
    here.default_timeout = 0.01
    with ThreadPoolExecutor(1) as threads:
        started = threads.submit(here.start, 2 * MAX_WAIT)
        assert starting.wait(MAX_WAIT)
        with pytest.raises(coord.Unavailable, match="still starting"):
            here.config.get("k")
        finish.set()
        started.result(MAX_WAIT)


@pytest.mark.parametrize("call", [lambda here: here.start(30.0), lambda here: here.config.get("k")])
def test_the_wait_for_another_start_counts_toward_the_timeout(
    opened: Opener, monkeypatch: pytest.MonkeyPatch, call: Callable[[coord.Client], object]
) -> None:
    def fail(backend: SharedBackend, timeout: float) -> None:
        raise coord.Unavailable(f"{float(timeout):g} s of {timeout:g} s were left")

    def clock() -> float:
        """20 s pass after each thread's first reading."""
        now, thread.now = getattr(thread, "now", 0.0), 20.0
        return now

    here, thread = opened(lazy=True, timeout=30.0), threading.local()
    monkeypatch.setattr(lifecycle, "clock", clock)
    monkeypatch.setattr(SharedBackend, "begin_lifetime", fail)
    with pytest.raises(coord.Unavailable, match="10 s of 30 s were left"):
        call(here)


def test_a_node_in_a_process_of_its_own_runs_only_once(directory: Path) -> None:
    node = coord.Node(data_dir=directory / "data", mode="process", options=SMALL, registry=None)
    with node, pytest.raises(coord.ConfigurationError, match="already started"):
        node.start()
    with pytest.raises(coord.ClosedError):
        node.start()
