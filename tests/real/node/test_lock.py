"""Locks in a group of one, and where it takes threads. What misuse gets is in `test_lock_misuse`.

What must not live here: what befalls members of a group (`tests/simulated/handles`).
"""

from __future__ import annotations

import contextlib
import linecache
import sys
import threading
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

import pytest

import coord
from coord.api import blocks
from coord.api import hold as hold_module
from coord.api import lock as lock_module
from coord.api.lock import Hold
from coord.testing import Group
from handles.holds import idle, take
from node.group import PATIENCE, until


class Others:
    """Threads that each acquire once, and say so."""

    def __init__(self) -> None:
        self.got: list[str] = []
        self.holds: dict[str, Hold | None] = {}
        self._threads: list[threading.Thread] = []

    def acquire(self, label: str, lock: lock_module.Lock, **arguments: Any) -> None:
        """Returns when it waits, or has been answered."""

        def work() -> None:
            self.holds[label] = lock.acquire(**arguments)
            self.got.append(label)

        waiting = len(lock.describe().waiting)
        thread = threading.Thread(target=work)
        self._threads.append(thread)
        thread.start()
        until(lambda: label in self.holds or len(lock.describe().waiting) > waiting, f"{label} to wait")

    def join(self) -> None:
        for thread in self._threads:
            thread.join(PATIENCE)
            assert not thread.is_alive()


# ---------------------------------------------------------------------------------------------------------------------
# Alone.


def test_acquire_and_release(alone: coord.Node) -> None:
    lock = alone.lock("lock")
    assert not lock.locked()
    hold = lock.acquire()
    assert hold
    assert hold.held() and lock.locked()
    assert (hold.name, hold.shared, hold.slot, hold.lost.is_set()) == ("lock", False, 0, False)
    assert 0 < hold.remaining() <= alone.options.lease
    hold.check(min_remaining=0.0)
    lock.release()
    assert not hold.held() and not lock.locked()
    assert hold.remaining() == 0.0
    assert not hold.lost.is_set(), "it was released"
    assert idle(alone)


def test_a_with_block_holds_and_the_handle_is_good_for_more(alone: coord.Node) -> None:
    lock, tokens = alone.lock("lock"), []
    for _ in range(3):
        with lock as hold:
            assert hold.held()
            tokens.append(hold.token)
        assert not hold.held()
    assert tokens == sorted(set(tokens)), "every hold has a greater token than the last"
    assert max(tokens) < 2**63
    assert idle(alone)


def test_a_hold_in_a_with_statement(alone: coord.Node) -> None:
    with take(alone) as hold:
        assert alone.lock("lock").locked()
    assert idle(alone)
    with pytest.raises(coord.NotHeld, match="released before"):
        hold.release()


def test_an_exception_goes_through_and_releases(alone: coord.Node) -> None:
    with pytest.raises(KeyError), alone.lock("lock"):
        raise KeyError("the block's own")
    assert idle(alone)


def test_a_block_may_be_left_by_another_thread(alone: coord.Node) -> None:
    lock = alone.lock("lock")
    hold = lock.__enter__()
    thread = threading.Thread(target=lock.__exit__, args=(None, None, None))
    thread.start()
    thread.join(PATIENCE)
    assert not hold.held()
    with lock as hold:
        assert [block.hold for block in blocks.of_handle(lock)] == [hold], "what was left elsewhere is forgotten"
    assert blocks.of_handle(lock) == []


def test_a_loss_that_comes_after_the_release_is_none(alone: coord.Node) -> None:
    """The session may end between the call and the moment the loop's thread hears of it."""
    told: list[str] = []
    hold = take(alone)
    hold.on_lost(told.append)
    hold.release()
    hold._was_lost(hold._request, "expired")
    hold.on_lost(told.append)
    assert not hold.lost.is_set()
    with pytest.raises(coord.NotHeld, match="released before"):
        hold.release()
    assert told == []


def test_a_release_within_the_block_is_enough(alone: coord.Node) -> None:
    with alone.lock("lock") as hold:
        hold.release()
        assert idle(alone)


def test_two_handles_exclude_each_other(alone: coord.Node) -> None:
    hold = take(alone)
    other = alone.lock("lock")
    assert other.acquire(blocking=False) is None
    assert other.acquire(timeout=0.05) is None
    until(lambda: other.describe().waiting == (), "who gave up to leave the queue")
    hold.release()
    with other:
        pass


def test_any_thread_may_release(alone: coord.Node) -> None:
    hold = take(alone)
    thread = threading.Thread(target=hold.release)
    thread.start()
    thread.join(PATIENCE)
    assert idle(alone)


def test_they_are_served_in_order_of_arrival(alone: coord.Node) -> None:
    hold, others = take(alone), Others()
    for label in "abc":
        others.acquire(label, alone.lock("lock"))
    for number, label in enumerate("abc"):
        (hold if not number else others.holds["abc"[number - 1]] or hold).release()
        until(lambda label=label: others.holds.get(label), f"{label} to be granted")
    others.join()
    assert others.got == ["a", "b", "c"]


def test_higher_priorities_go_first(alone: coord.Node) -> None:
    hold, others = take(alone), Others()
    others.acquire("usual", alone.lock("lock"))
    others.acquire("urgent", alone.lock("lock", priority=5))
    assert [waiting.priority for waiting in alone.lock("lock").describe().waiting] == [5, 0]
    hold.release()
    until(lambda: others.got == ["urgent"], "the urgent one")
    urgent = others.holds["urgent"]
    assert urgent is not None
    urgent.release()
    others.join()


def test_shared_holders_share_a_token_and_one_that_is_exclusive_waits_its_turn(alone: coord.Node) -> None:
    first, second = take(alone, shared=True), take(alone, shared=True)
    assert first.token == second.token
    others = Others()
    others.acquire("writer", alone.lock("lock"))
    late = alone.lock("lock", shared=True)
    assert not late.locked(), "nobody holds it exclusively"
    assert late.describe().why == "1 wait for it already"
    assert late.acquire(blocking=False) is None, "or writers would starve"
    first.release()
    assert others.got == []
    token = second.token
    second.release()
    others.join()
    writer = others.holds["writer"]
    assert writer is not None
    assert writer.token > token
    assert late.locked()


def test_a_downgrade_lets_others_in_without_a_gap(alone: coord.Node) -> None:
    hold, others = take(alone), Others()
    others.acquire("reader", alone.lock("lock", shared=True))
    before = hold.token
    assert hold.downgrade() == hold.token > before
    others.join()
    reader = others.holds["reader"]
    assert reader is not None
    assert (hold.shared, hold.token) == (True, reader.token)
    assert hold.held()
    reader.release()
    hold.release()
    assert idle(alone)


def test_permits_are_slots_with_tokens_of_their_own(alone: coord.Node) -> None:
    holds = [take(alone, permits=3) for _ in range(3)]
    assert [hold.slot for hold in holds] == [0, 1, 2]
    assert len({hold.token for hold in holds}) == 3
    lock = alone.lock("lock", permits=3)
    assert lock.locked()
    assert lock.acquire(blocking=False) is None
    holds[1].release()
    assert not lock.locked()
    hold = lock.acquire()
    assert hold is not None
    assert hold.slot == 1
    assert hold.token > max(other.token for other in (holds[0], holds[2]))


def test_describe_tells_who_and_why(alone: coord.Node) -> None:
    lock = alone.lock("lock")
    assert lock.describe() == lock_module.LockInfo("lock", 0, (), (), 0.0, "")
    hold, others = take(alone), Others()
    others.acquire("next", alone.lock("lock", priority=-3), timeout=PATIENCE)
    info = lock.describe()
    (holder,) = info.holders
    assert (holder.owner, holder.shared, holder.slot, holder.token) == ("node", False, 0, hold.token)
    assert 0 <= holder.age < PATIENCE
    (waiting,) = info.waiting
    assert (waiting.owner, waiting.shared, waiting.priority) == ("node", False, -3)
    assert (info.permits, info.delay, info.why) == (1, 0.0, "held by 'node'")
    hold.release()
    others.join()


def test_a_sequencer_is_good_while_the_hold_is(alone: coord.Node) -> None:
    hold = take(alone, "a:name:with:colons")
    text = hold.sequencer
    assert text.startswith(f"v1:{alone.status().cluster_id}:x:{hold.token}:")
    for linearizable in (True, False):
        assert alone.check_sequencer(text, linearizable=linearizable)
        assert not alone.check_sequencer(text.replace(":x:", ":s:"), linearizable=linearizable)
        assert not alone.check_sequencer(text.replace(str(hold.token), str(hold.token + 1)), linearizable=linearizable)
        assert not alone.check_sequencer(text + "x", linearizable=linearizable), "another lock"
        for cluster in ("0" * 16 + text[19:35], text[3:19] + "0" * 16):
            assert not alone.check_sequencer(f"v1:{cluster}{text[35:]}", linearizable=linearizable), "another group"
    hold.downgrade()
    assert not alone.check_sequencer(text), "its token is an old one now"
    assert alone.check_sequencer(hold.sequencer)
    text = hold.sequencer
    hold.release()
    assert not alone.check_sequencer(text)


def test_a_transaction_can_require_the_hold(alone: coord.Node) -> None:
    hold = take(alone)
    with alone.config.transaction() as transaction:
        transaction.require(hold)
        transaction.put("k", 1)
    assert alone.config["k"] == 1
    hold.release()
    with pytest.raises(coord.LockLost), alone.config.transaction() as transaction:
        transaction.require(hold)


def test_names_may_be_anything_and_are_apart(alone: coord.Node) -> None:
    names = ["a", "a/b", " ", "ключ", "x" * 255, "election", "'\"\n\0"]
    holds = [take(alone, name) for name in names]
    assert [alone.lock(name).describe().holders[0].token for name in names] == [hold.token for hold in holds]
    assert all(alone.check_sequencer(hold.sequencer) for hold in holds)


def test_works_before_the_start(directory: str) -> None:
    node = coord.Node(registry=None)
    lock = node.lock("lock")
    with node, lock as hold:
        assert hold.held()


def test_a_stop_ends_holds_and_waits(alone: coord.Node) -> None:
    told: list[str] = []
    hold = take(alone)
    hold.on_lost(told.append)
    errors: list[BaseException] = []

    def wait() -> None:
        try:
            alone.lock("lock").acquire()
        except coord.CoordError as error:
            errors.append(error)

    thread = threading.Thread(target=wait)
    thread.start()
    until(lambda: alone.lock("lock").describe().waiting, "somebody to wait")
    alone.stop()
    thread.join(PATIENCE)
    assert [type(error) for error in errors] == [coord.ClosedError]
    assert not hold.held() and hold.lost.is_set()
    until(lambda: told, "the callback")
    assert told == ["closed"]


def test_many_threads_and_never_two_inside(alone: coord.Node) -> None:
    inside, worst, tokens = [0], [0], []

    def work() -> None:
        lock = alone.lock("lock")
        for _ in range(25):
            with lock as hold:
                inside[0] += 1
                worst[0] = max(worst[0], inside[0])
                tokens.append(hold.token)
                inside[0] -= 1

    threads = [threading.Thread(target=work) for _ in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(PATIENCE)
    assert worst == [1]
    assert len(tokens) == 150
    assert tokens == sorted(set(tokens))
    assert idle(alone)


#: Where interrupts come.
FILES = {lock_module.__file__, hold_module.__file__}


class Interrupter:
    """Raises KeyboardInterrupt before the n-th line that runs of the lock's own modules, in this thread.

    But not before the beginning or end of a `with` of a bare lock, where the interpreter never takes a signal; nor in
    the first few lines of `__exit__`, where no code could do anything about it.
    """

    def __init__(self, line: int) -> None:
        self.left = line

    def _trace(self, frame: FrameType, event: str, argument: Any) -> Any:
        if frame.f_code.co_filename not in FILES:
            return None
        line = linecache.getline(frame.f_code.co_filename, frame.f_lineno).strip()
        if (
            event == "line"
            and not line.startswith(("with self._mutex", "with hold._mutex"))
            and not _is_out_of_reach(frame, line)
        ):
            self.left -= 1
            if self.left == 0:
                sys.settrace(None)
                raise KeyboardInterrupt
        return self._trace

    @contextlib.contextmanager
    def active(self) -> Iterator[None]:
        before = sys.gettrace()
        sys.settrace(self._trace)
        try:
            yield
        finally:
            sys.settrace(before)


def _is_out_of_reach(frame: FrameType, line: str) -> bool:
    return frame.f_code.co_name == "__exit__" or (frame.f_code.co_name == "leave" and line in ("held = False", "try:"))


def _interrupted(action: Callable[[], object]) -> Iterator[int]:
    """Have `action` interrupted at every one of its lines in turn; yields after each."""
    for line in range(1, 500):
        interrupter = Interrupter(line)
        try:
            with interrupter.active():
                action()
        except KeyboardInterrupt:
            yield line
        else:
            assert line > 12, "it was never interrupted"
            return
    raise AssertionError("it has no end")


@pytest.mark.parametrize("busy", [False, True])
def test_an_interrupt_at_any_line_of_acquire_leaves_nothing(alone: coord.Node, busy: bool) -> None:
    holder = take(alone) if busy else None
    lock = alone.lock("lock")
    for line in _interrupted(lambda: lock.acquire(timeout=0.01)):
        if holder is not None:
            until(lambda: not lock.describe().waiting, f"an empty queue, after line {line}")
            assert len(lock.describe().holders) == 1
        else:
            until(lambda: idle(alone), f"nothing left, after line {line}")
        assert lock._hold is None or lock._hold._ended, f"the handle is not free, after line {line}"


def test_an_interrupt_at_any_line_of_a_with_statement_leaves_nothing(alone: coord.Node) -> None:
    lock = alone.lock("lock")

    def action() -> None:
        with lock:
            pass

    for line in _interrupted(action):
        until(lambda: idle(alone), f"nothing left, after line {line}")


def test_an_interrupt_at_any_line_of_release_releases(alone: coord.Node) -> None:
    def action() -> None:
        hold.release()

    lock, first = alone.lock("lock"), True
    hold = take(alone)
    for line in _interrupted(action):
        if hold.held():
            assert first, f"after line {line} it is held still, though it had begun to be released before"
            hold.release()
        else:
            first = False
        until(lambda: idle(alone), f"the lock to be free, after line {line}")
        acquired = lock.acquire(timeout=PATIENCE)
        assert acquired is not None
        hold = acquired


# ---------------------------------------------------------------------------------------------------------------------
# The decorator.


def test_a_locked_function(alone: coord.Node) -> None:
    @alone.locked("lock")
    def add(a: int, b: int = 2, *, hold: Hold) -> tuple[int, bool, bool]:
        """Adds."""
        return a + b, hold.held(), alone.lock("lock").locked()

    assert (add.__name__, add.__doc__) == ("add", "Adds.")
    assert add(1) == (3, True, True)
    assert add(1, b=1) == (2, True, True)
    assert idle(alone)

    @alone.locked("lock")
    def plain() -> bool:
        return alone.lock("lock").locked()

    assert plain() is True
    with pytest.raises(ZeroDivisionError):
        alone.locked("lock")(lambda: 1 // 0)()
    assert idle(alone)


@pytest.mark.skipif(sys.version_info < (3, 14), reason="before Python 3.14 such a function cannot be defined")
def test_functions_may_be_annotated_with_what_only_type_checkers_import(alone: coord.Node) -> None:
    made: dict[str, Any] = {}
    source = "def work(*, hold: Unknown.Hold = None, leadership: Unknown = None): return hold or leadership"
    # Else this module's `from __future__ import annotations` would hold there too.
    exec(compile(source, "<host>", "exec", dont_inherit=True), made)
    assert isinstance(alone.locked("lock")(made["work"])(), Hold)
    with alone.election("job").lead() as leadership:
        assert alone.leader_only("job")(made["work"])() is leadership


def test_a_locked_function_when_somebody_else_has_it(alone: coord.Node) -> None:
    hold, called = take(alone), []

    def work() -> str:
        called.append(1)
        return "done"

    assert alone.locked("lock", on_busy="skip")(work)() is None
    assert alone.locked("lock", on_busy="skip", timeout=0.02)(work)() is None
    with pytest.raises(coord.LockTimeout, match="work was not called"):
        alone.locked("lock", on_busy="raise")(work)()
    with pytest.raises(coord.LockTimeout):
        alone.locked("lock", timeout=0.02)(work)()
    assert called == []
    until(lambda: alone.lock("lock").describe().waiting == (), "an empty queue")
    hold.release()
    for on_busy in ("wait", "skip", "raise"):
        assert alone.locked("lock", on_busy=on_busy)(work)() == "done"
    assert len(called) == 3


# ---------------------------------------------------------------------------------------------------------------------
# A group, in real time.


@pytest.mark.parametrize("kill", [False, True])
def test_members_exclude_each_other(kill: bool) -> None:
    with Group() as group:
        group.leader()
        inside, worst, tokens = [0], [0], []
        errors: list[coord.CoordError] = []

        def work(node: coord.Node) -> None:
            lock = node.lock("lock", lock_delay=0)
            for _ in range(10):
                try:
                    with lock as hold:
                        tokens.append(hold.token)
                        inside[0] += 1
                        worst[0] = max(worst[0], inside[0])
                        inside[0] -= 1
                except coord.CoordError as error:
                    errors.append(error)

        threads = [threading.Thread(target=work, args=(group[name],)) for name in "abc"]
        for thread in threads:
            thread.start()
        if kill:
            until(lambda: len(tokens) > 5, "some to have held it")
            group.kill(group.leader())
        for thread in threads:
            thread.join(PATIENCE)
            assert not thread.is_alive()
        assert worst == [1]
        assert tokens == sorted(set(tokens))
        if kill:
            # Killed between two holds, in the midst of one, or while it was being released.
            assert all(isinstance(error, coord.ClosedError | coord.LockLost | coord.OutcomeUnknown) for error in errors)
        else:
            assert (len(tokens), errors) == (30, [])
