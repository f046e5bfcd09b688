"""Election hooks under faults.

Each `on_elected` call is followed by exactly one `on_revoked` call. Leaderships never overlap, and the next one starts
only after the previous leader's work has stopped.
"""

import random
from collections.abc import Callable, Iterator

import pytest

import coord
from coord._features.elections.election import Election
from coord._features.elections.leadership import Leadership
from coord.testing import Group
from simulated.elections.hook_log import HookLog
from support.slow import seed_parameters

pytestmark = pytest.mark.quick

TTL = coord.Options().session_ttl


@pytest.fixture
def group() -> Iterator[Group]:
    with Group(virtual=True) as made:
        yield made


# -- the contract


def test_hooks_are_called_in_order_with_a_reason(group: Group) -> None:
    election = group["a"].election("job", lock_delay=0)
    hooks = HookLog(election)
    assert election.on_elected(hooks.elected) == hooks.elected, "usable as a decorator"
    election.volunteer()
    group.wait_until(lambda: len(hooks.lines) == 1)
    election.resign()
    election.volunteer()
    group.wait_until(lambda: len(hooks.lines) == 3)
    group.lose_lock_now("a")
    group.wait_until(lambda: len(hooks.lines) == 5)
    election.close()
    assert hooks.check() == ["resigned", "expired", "closed"]


def test_no_hook_is_called_for_a_candidate_that_was_never_elected(group: Group) -> None:
    leading, waiting = group["a"].election("job"), group["b"].election("job")
    hooks = HookLog(waiting)
    leading.volunteer()
    group.wait_until(lambda: leading.is_leader)
    waiting.volunteer()
    group.run(5.0)
    group.lose_lock_now("b")
    group.run(5.0)
    waiting.close()
    group.run(1.0)
    assert hooks.lines == []


def test_no_hook_is_called_for_a_leadership_that_ends_before_its_first_hook(group: Group) -> None:
    election = group["a"].election("job")
    hooks = HookLog(election)
    for _ in range(5):
        # This thread gets the leadership first, and releases it before the hooks' thread has started.
        assert election.run(lambda leadership: leadership.held())
    assert hooks.lines == []
    assert election.run(lambda leadership: group.run(0.1)) is None
    assert hooks.check() == ["resigned"]


@pytest.mark.parametrize("seed", seed_parameters(1, 3))
def test_each_election_is_revoked_exactly_once_under_random_faults(seed: int) -> None:
    """No two candidates lead at once, despite lost sessions, partitions, pauses, restarts and resignations."""
    rng = random.Random(seed)
    with Group(virtual=True, seed=seed) as group:
        candidates: list[tuple[Election, HookLog]] = []

        def join(name: str) -> None:
            election = group[name].election("job", lock_delay=0, priority=rng.randrange(3))
            candidates.append((election, HookLog(election)))
            election.volunteer()

        def watch(seconds: float) -> None:
            assert not group._runtime.wait(lambda: sum(election.is_leader for election, _ in candidates) > 1, seconds)

        for name in (*group.names, "a"):
            join(name)
        for _ in range(40):
            leading = [election for election, _ in candidates if election.is_leader]
            name = leading[0]._caller.name if leading and rng.random() < 0.7 else rng.choice(group.names)
            inject_fault(
                group, rng.choice(["lose", "lose", "cut", "pause", "kill", "resign"]), name, leading, watch, join
            )
            watch(rng.uniform(0, 3.0))
        for election, _ in candidates:
            election.close()
        group.run(TTL)
        terms = [hooks.check() for _, hooks in candidates]
        assert sum(map(len, terms)) >= 10, terms
        assert all(len(hooks.lines) % 2 == 0 for _, hooks in candidates), "an on_elected call has no on_revoked call"


def inject_fault(
    group: Group,
    what: str,
    name: str,
    leading: list[Election],
    watch: Callable[[float], None],
    join: Callable[[str], None],
) -> None:
    if what == "lose":
        group.lose_lock_now(name)
    elif what == "cut":
        group.partition([name])
        watch(1.5 * TTL)
        group.heal()
    elif what == "pause":
        group.pause(name)
        watch(1.5 * TTL)
        group.resume(name)
    elif what == "kill":
        group.kill(name)
        watch(0.1)
        group.restart(name)
        join(name)
    elif leading:
        leading[0].resign()
        watch(1.0)
        leading[0].volunteer()


# -- a hook that raises


def test_a_candidate_whose_hook_raises_resigns_and_campaigns_again_later(
    group: Group, caplog: pytest.LogCaptureFixture
) -> None:
    election, other = group["a"].election("job"), group["b"].election("job")
    hooks, after = HookLog(election), []

    def fail(leadership: Leadership) -> None:
        after.append(group.now)
        if len(after) == 1:
            raise ZeroDivisionError("the first time")

    hooks.work = fail
    election.volunteer()
    group.wait_until(lambda: len(hooks.lines) == 2)
    assert hooks.check() == ["failed"]
    assert election.failures == 1
    assert len(after) == 1
    other.volunteer()
    group.wait_until(lambda: other.is_leader, timeout=1.0, what="another leader, without a lock-delay")
    other.close()
    group.wait_until(lambda: election.is_leader)
    assert group.now - after[0] >= TTL
    group.run(1.0)
    assert len(after) == 2 and election.is_leader
    coord._logs.logs.flush(5.0)
    assert "ZeroDivisionError: the first time" in caplog.text


@pytest.mark.parametrize(("error", "failures"), [(BaseException, 1), (SystemExit, 0)])
def test_an_exception_in_on_revoked_blocks_nothing(group: Group, error: type[BaseException], failures: int) -> None:
    election, called = group["a"].election("job"), []

    @election.on_revoked
    def fail(leadership: Leadership, reason: str) -> None:
        raise error

    election.on_revoked(lambda leadership, reason: called.append(reason))
    election.volunteer()
    group.wait_until(lambda: election.is_leader)
    assert election.resign()
    assert called == ["resigned"]
    assert election.failures == failures
    with group["b"].election("job").lead(timeout=1.0):
        assert not election.is_leader


# -- work that outlasts its leadership


def test_no_term_begins_before_the_work_of_the_last_has_stopped(group: Group) -> None:
    """The hook runs for the whole term, and takes five more seconds to stop."""
    election = group["a"].election("job", lock_delay=0)
    hooks, stopped = HookLog(election), []

    def work(leadership: Leadership) -> None:
        assert leadership.stopping.wait(300.0)
        group.run(5.0)
        stopped.append(leadership._request.token)

    hooks.work = work
    election.volunteer()
    group.after(3.0, group.lose_lock_now, "a")
    group.run(3.5)
    # The loss and the stop both happened while the hook was waiting.
    assert len(stopped) == 1
    assert hooks.lines[:1] == [("elected", stopped[0])]
    group.after(1.0, election.close)
    group.run(10.0)
    assert hooks.check()[0] == "expired"
    tokens = [token for what, token in hooks.lines if what == "elected"]
    assert stopped == tokens


def test_the_function_that_run_called_may_resign(group: Group) -> None:
    election = group["a"].election("job")
    assert election.run(lambda leadership: (election.resign(), leadership.held(), leadership.stopping.is_set())) == (
        False,
        True,
        True,
    )
    assert election.leader() is None


# -- jeopardy


def test_each_jeopardy_is_reported_once_while_the_work_runs(group: Group) -> None:
    election = group["a"].election("job")
    received: list[tuple[float, bool]] = []
    election.on_jeopardy(lambda leadership: received.append((leadership.remaining(), leadership.held())))
    hooks = HookLog(election)
    election.volunteer()
    group.wait_until(lambda: election.is_leader)
    for count in (1, 2):
        group.partition(["a"])
        group.run(0.7 * TTL)
        assert len(received) == count
        assert election.is_leader
        group.heal()
        group.run(2.0)
    assert len(received) == 2
    assert all(0 < remaining < TTL / 2 and held for remaining, held in received)
    group.partition(["a"])
    group.run(TTL)
    assert len(received) == 3
    assert hooks.check() == ["suspended"]
