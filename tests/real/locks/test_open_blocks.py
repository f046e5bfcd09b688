"""A stop passes a lock on only when its block has ended or its session has expired."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

import coord
import coord.aio
from coord._client.stop_state import StopPhase
from coord._features.calls.caller import caller_of
from coord._features.locks import closing
from coord._features.stopping import procedure
from coord._process import stop_limits
from support import server
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until

#: A stop that used up this timeout would fail its test.
ENDLESS = 3 * MAX_WAIT


@pytest.fixture
def other(tmp_path):
    with coord.open(data_dir=tmp_path, registry=None, options=STEADY, mode="thread") as other:
        yield other


@pytest.fixture
def here(other, tmp_path):
    with coord.open(data_dir=tmp_path, registry=None, options=STEADY, mode="thread") as here:
        yield here


@pytest.fixture
def pool(here):
    with ThreadPoolExecutor(4) as pool:
        yield pool


class Gate:
    """Keeps a block open until the test lets it end."""

    def __init__(self):
        self.reached = threading.Event()
        self.opened = threading.Event()

    def __call__(self):
        self.reached.set()
        assert self.opened.wait(ENDLESS)
        return "result"


@pytest.fixture
def gate(pool):
    gate = Gate()
    yield gate
    gate.opened.set()


def begin_stop(here, pool, *gates):
    for gate in gates:
        assert gate.reached.wait(MAX_WAIT)
    stop = pool.submit(here.stop, ENDLESS)
    assert caller_of(here).loop.stop_state.signalled.wait(MAX_WAIT)
    return stop


def is_free(other, name="lock"):
    hold = other.lock(name).acquire(blocking=False)
    if hold is not None:
        hold.release()
    return hold is not None


def in_statement(here, work, **options):
    with here.lock("lock", **options):
        return work()


def in_hold(here, work):
    with here.lock("lock").acquire():
        return work()


def in_stack(here, work):
    with ExitStack() as stack:
        stack.enter_context(here.lock("lock"))
        return work()


def in_cached(here, work):
    in_statement(here, bool, cached=True)
    return in_statement(here, work, cached=True)


def in_decorator(here, work):
    return here.locked("lock")(lambda: work())()


def in_task(here, work):
    async def block():
        async with coord.aio.Coordinator(here).lock("lock"):
            return work()

    return asyncio.run(block())


def in_leader_only(here, work):
    (result,) = until(here.leader_only("leader")(lambda: [work()]))
    return result


@pytest.mark.parametrize("form", [in_statement, in_hold, in_stack, in_cached, in_decorator, in_task])
def test_a_block_keeps_its_lock_and_its_result(here, other, pool, gate, form):
    call = pool.submit(form, here, gate)
    stop = begin_stop(here, pool, gate)
    assert other.lock("lock").acquire(timeout=0.1) is None
    here.config["written"] = True
    assert not stop.done()
    gate.opened.set()
    assert call.result(MAX_WAIT) == "result"
    stop.result(MAX_WAIT)
    assert is_free(other)


def test_each_lock_passes_on_when_its_own_block_ends(here, other, pool, gate):
    short = Gate()
    pool.submit(in_statement, here, gate)
    pool.submit(here.locked("short")(lambda: short()))
    here.lock("bare").acquire()
    stop = begin_stop(here, pool, gate, short)
    short.opened.set()
    until(lambda: is_free(other, "short"))
    assert not is_free(other)
    with pytest.raises(coord.ClosedError), here.lock("new"):
        pytest.fail("A new block has started.")
    with pytest.raises(coord.ClosedError):
        here.election("new").run(id)
    with pytest.raises(coord.ClosedError):
        here.leader_only("other")(lambda: None)()
    gate.opened.set()
    stop.result(MAX_WAIT)
    assert is_free(other, "bare")


def on_lost(here, hold):
    lost = threading.Event()
    hold.on_lost(lambda reason: lost.set())
    lost.wait()


WAITS = {
    "stopping": lambda here, hold: hold.stopping.wait(),
    "lost": lambda here, hold: hold.lost.wait(),
    "held": lambda here, hold: until(lambda: not hold.held()),
    "on_lost": on_lost,
    "wait": lambda here, hold: here.wait(),
    "async wait": lambda here, hold: asyncio.run(coord.aio.Coordinator(here).wait()),
    "lock": lambda here, hold: here.lock("taken").acquire(),
    "barrier": lambda here, hold: here.double_barrier("barrier", 2).enter(timeout=-1),
    "watch": lambda here, hold: list(here.config.watch("keys/")),
    "observe": lambda here, hold: list(here.election("leader").observe()),
}


@pytest.mark.parametrize("wait", WAITS)
def test_a_block_whose_wait_is_ended_by_the_stop_raises_lock_lost(here, other, pool, wait):
    other.lock("taken").acquire()
    entered = threading.Event()

    @here.locked("lock")
    def work(hold):
        entered.set()
        with suppress(coord.ClosedError):
            WAITS[wait](here, hold)

    call = pool.submit(work)
    assert entered.wait(MAX_WAIT)
    until(lambda: wait != "lock" or other.lock("taken").describe().waiting)
    begin_stop(here, pool).result(MAX_WAIT)
    with pytest.raises(coord.LockLost):
        call.result(MAX_WAIT)
    assert is_free(other)


def test_a_wait_that_times_out_in_a_block_is_not_a_loss(here, pool, gate):
    @here.locked("lock")
    def work():
        assert not here.wait(0.01)
        return gate()

    call = pool.submit(work)
    begin_stop(here, pool, gate)
    gate.opened.set()
    assert call.result(MAX_WAIT) == "result"


def test_a_block_can_finish_a_contested_update_during_a_stop(here, other, pool, gate):
    def increment(value):
        if value == 0:
            other.config["count"] = 10  # after a conflict, the update takes a lock
        return value + 1

    def work():
        gate()
        return here.config.update("count", increment, default=0)

    call = pool.submit(in_statement, here, work)
    begin_stop(here, pool, gate)
    gate.opened.set()
    assert call.result(MAX_WAIT) == 11


def test_a_wait_outside_a_block_lasts_until_the_end_of_the_stop(here, pool, gate):
    pool.submit(in_statement, here, gate)
    begin_stop(here, pool, gate)
    assert not here.wait(0.05)


def test_a_wait_in_a_leader_only_call_does_not_stall_the_stop(here, pool, gate, monkeypatch):
    monkeypatch.setattr(stop_limits, "DAEMON_SECONDS", ENDLESS)
    call = pool.submit(in_leader_only, here, lambda: gate.reached.set() or here.wait())
    begin_stop(here, pool, gate).result(MAX_WAIT)
    assert call.result(MAX_WAIT) is True


def test_a_short_leader_only_call_can_still_use_locks(here, pool, gate, monkeypatch):
    monkeypatch.setattr(stop_limits, "DAEMON_SECONDS", ENDLESS)

    @here.leader_only("leader")
    def work(leadership):
        gate.reached.set()
        leadership.lost.wait(MAX_WAIT)
        caller_of(here).loop.stop_state.signalled.wait(0.2)
        return in_statement(here, lambda: "result")

    call = pool.submit(until, work)
    begin_stop(here, pool, gate).result(MAX_WAIT)
    assert call.result(MAX_WAIT) == "result"


def test_a_leader_only_call_on_a_daemon_thread_gets_half_of_its_lock_delay(here, other, pool, gate, monkeypatch):
    monkeypatch.setattr(stop_limits, "DAEMON_SECONDS", 0)

    @here.leader_only("leader", lock_delay=MAX_WAIT)
    def work(leadership):
        gate.reached.set()
        leadership.stopping.wait(MAX_WAIT)
        caller_of(here).loop.stop_state.signalled.wait(0.5)
        with here.lock("lock"):
            return here.config.put("finished", True)

    thread = threading.Thread(target=until, args=(work,), daemon=True)
    thread.start()
    begin_stop(here, pool, gate).result(MAX_WAIT)
    thread.join(MAX_WAIT)
    assert other.config.get("finished")


def test_a_long_lock_delay_leaves_half_of_the_grace_period_to_the_teardown(here, pool, gate, monkeypatch):
    pool.submit(until, here.leader_only("leader", lock_delay=MAX_WAIT)(lambda: gate()))
    assert gate.reached.wait(MAX_WAIT)
    caller = caller_of(here)
    waits = []
    with monkeypatch.context() as patch:
        patch.setattr(closing, "_should_wait", lambda caller, calls, end: waits.append(end - caller.loop.clock()))
        procedure.advance([caller], StopPhase.DRAINING, 20)
        procedure.advance([caller], StopPhase.FINISHING, 20)
    assert len(waits) == 2 and max(waits) <= 10


@pytest.mark.parametrize("is_stopped", [False, True])
def test_the_end_of_a_drain_admits_jobs_again_unless_a_stop_has_started(here, monkeypatch, is_stopped):
    job = here.once("job", key=lambda: "key")(lambda: "ran")
    callers = [caller_of(here)]

    def during_drain(caller, deadline):
        patch.undo()
        with pytest.raises(coord.ClosedError):
            job()
        if is_stopped:
            procedure.advance(callers, StopPhase.FINISHING)  # as a signal handler's `stop` does

    with monkeypatch.context() as patch:
        patch.setattr(closing, "await_calls", during_drain)
        procedure.advance(callers, StopPhase.DRAINING)
    if is_stopped:
        with pytest.raises(coord.ClosedError):
            job()
    else:
        assert job() == "ran"


def test_a_leader_that_was_elected_during_the_wait_for_work_is_awaited_too(here, pool, gate):
    def lead(leadership):
        gate.opened.set()
        leadership.stopping.wait(MAX_WAIT)
        return leadership.held()

    earlier = here.election("earlier")
    pool.submit(earlier.run, lambda leadership: gate())
    assert gate.reached.wait(MAX_WAIT)
    stop = pool.submit(here.stop, ENDLESS)
    until(lambda: not earlier.is_leader)
    assert here.election("late").run(lead) is True
    stop.result(MAX_WAIT)


def test_a_cancelled_task_keeps_its_lock_during_its_cleanup(here, other):
    async def block(handle, entered):
        async with handle.lock("lock"):
            entered.set()
            try:
                await asyncio.Event().wait()
            finally:
                assert await asyncio.to_thread(other.lock("lock").acquire, timeout=0.2) is None

    async def main():
        handle = coord.aio.Coordinator(here)
        entered = asyncio.Event()
        task = asyncio.create_task(block(handle, entered))
        await entered.wait()
        await handle.stop(MAX_WAIT)
        with pytest.raises(coord.LockLost):
            await task

    asyncio.run(main())
    assert is_free(other)


@pytest.mark.parametrize("form", [in_statement, in_task, in_leader_only])
def test_a_stop_that_blocks_the_holder_releases_its_lock(here, other, pool, form):
    def work():
        here.stop(ENDLESS)
        assert is_free(other)
        until(lambda: other.election("leader").leader() is None)

    with suppress(coord.LockLost):
        pool.submit(form, here, work).result(MAX_WAIT)


@pytest.mark.parametrize("is_daemon", [False, True])
def test_a_block_that_remains_is_named_and_keeps_the_session(here, other, pool, gate, caplog, monkeypatch, is_daemon):
    monkeypatch.setattr(stop_limits, "DAEMON_SECONDS", 0.05)
    errors = []

    def work():
        try:
            in_statement(here, gate)
        except coord.LockLost as error:
            errors.append(error)

    thread = threading.Thread(target=work, daemon=is_daemon)
    thread.start()
    assert gate.reached.wait(MAX_WAIT)
    pool.submit(here.stop, ENDLESS if is_daemon else 0.3).result(MAX_WAIT)
    pool.submit(here.stop, ENDLESS).result(MAX_WAIT)
    assert other.lock("lock").acquire(timeout=0.3) is None
    until(lambda: caplog.text.count("still running: a block of lock 'lock'") == 1)
    until(lambda: caller_of(here).loop.engine.failure)
    gate.opened.set()
    thread.join(MAX_WAIT)
    assert errors


def test_the_warning_names_only_the_first_blocks_that_remain(here, pool, caplog):
    with suppress(coord.LockLost), ExitStack() as stack:
        for number in range(23):
            stack.enter_context(here.lock(f"lock-{number:02}"))
        pool.submit(here.stop, 0.3).result(MAX_WAIT)
        until(lambda: "still running" in caplog.text)
    assert "a block of lock 'lock-19', 3 more. The session is kept" in caplog.text


def test_a_stop_continues_the_grace_period_of_a_plugin(here, pool, gate, monkeypatch):
    monkeypatch.setattr(stop_limits, "GRACE_SECONDS", ENDLESS)
    monkeypatch.setattr(stop_limits, "LAST_SECONDS", 0.05)
    caller = caller_of(here)
    call = pool.submit(in_statement, here, gate)
    assert gate.reached.wait(MAX_WAIT)
    procedure.advance([caller], StopPhase.FINISHING, ENDLESS)
    procedure._PROGRESS.get(caller).started_at -= ENDLESS
    assert is_free(here, "teardown")
    pool.submit(here.stop).result(MAX_WAIT)
    assert not call.done()


@pytest.mark.parametrize("ending", ["stop", "suspend", "both"])
def test_a_leader_only_call_keeps_the_leadership(here, other, pool, gate, ending, monkeypatch):
    monkeypatch.setattr(stop_limits, "DAEMON_SECONDS", 0)
    election = here.election("leader", lock_delay=0)
    election.on_elected(lambda leadership: leadership.stopping.wait())
    election.volunteer()
    call = pool.submit(in_leader_only, here, gate)
    assert gate.reached.wait(MAX_WAIT)
    if ending != "stop":
        caller_of(here).serving.suspend("the server is stopping")
        until(lambda: not election.is_leader)
    if ending != "suspend":
        begin_stop(here, pool)
    with pytest.raises(coord.LockTimeout), other.election("leader").lead(0.3):
        pass
    gate.opened.set()
    with other.election("leader").lead(MAX_WAIT):
        assert call.result(MAX_WAIT) == "result"


def test_an_exit_runs_the_handlers_and_then_waits_for_a_daemon_thread(tmp_path):
    source = f"""
import atexit, threading, coord
from coord._process import stop_limits
stop_limits.DAEMON_SECONDS = 60
here = coord.open(data_dir={str(tmp_path)!r}, registry=None)
entered = threading.Event()

@here.locked("lock")
def work(hold):
    entered.set()
    hold.stopping.wait()
    print("holders:", len(here.lock("lock").describe().holders), flush=True)

atexit.register(here.locked("handler")(lambda: print("handler", flush=True)))
threading.excepthook = lambda details: None
threading.Thread(target=work, daemon=True).start()
entered.wait()
"""
    assert server.run("-c", source, forked=False) == "handler\nholders: 1\n"
