"""Elections where it takes threads: hooks that work on whatever they are told, and what a fork, a stop or the end of
the process makes of them.

What must not live here: what virtual time can show (`tests/simulated/handles`).
"""

from __future__ import annotations

import logging
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

import coord
from coord.api.election import Election
from coord.api.leadership import Leadership
from coord.testing import Group
from coord.testing.group import QUICK
from handles.diary import Diary
from node.group import PATIENCE, await_renewal, until


@pytest.fixture
def real() -> Iterator[Group]:
    """With threads. However busy the machine is, nobody loses a session that was not told to."""
    with Group(options=replace(QUICK, session_ttl=20.0, default_timeout=PATIENCE)) as made:
        yield made


def test_a_candidate_may_be_made_and_volunteer_before_the_start() -> None:
    node = coord.Node(registry=None)
    election, idle = node.election("job"), node.election("other")
    election.volunteer()
    assert not election.is_leader
    with pytest.raises(coord.ClosedError):
        election.leader()
    with pytest.raises(coord.ClosedError):
        election.run(print)
    with node:
        until(lambda: election.is_leader, "leadership without another call")
        assert not idle.is_leader
    assert not election.is_leader
    with pytest.raises(coord.ClosedError):
        idle.volunteer()


def test_close_by_another_thread_ends_a_run_in_real_time(alone: coord.Node) -> None:
    election, started = alone.election("job"), threading.Event()
    results: list[object] = []

    def work(leadership: Leadership) -> str:
        started.set()
        assert leadership.stopping.wait(PATIENCE), "never told to stop"
        assert leadership.held(), "released before the work had stopped"
        return "stopped"

    thread = threading.Thread(target=lambda: results.append(election.run(work)))
    thread.start()
    assert started.wait(PATIENCE)
    assert election.close()
    thread.join(PATIENCE)
    assert results == ["stopped"]
    assert alone.election("job").leader() is None


FORK = """
import os, coord
node = coord.Node(registry=None)
node.start()
election = node.election("job")
with election.lead() as leadership:
    child = os.fork()
    if child == 0:
        status = 0 if not election.is_leader and not leadership.held() else 1
        for call in (election.volunteer, election.resign, election.close, election.leader, leadership.release):
            try:
                call()
            except coord.ForkedError:
                continue
            status = 2
        os._exit(status)
    _, status = os.waitpid(child, 0)
    assert election.is_leader
os._exit(os.waitstatus_to_exitcode(status))
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_does_not_lead() -> None:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
    command = [sys.executable, "-W", "ignore", "-c", FORK]
    done = subprocess.run(command, capture_output=True, text=True, env=environment, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_many_losses_in_real_time(real: Group) -> None:
    election = real["a"].election("job", lock_delay=0)
    diary = Diary(election)
    election.volunteer()
    for number in range(20):
        until(lambda number=number: len(diary.lines) > 2 * number, "the next term")
        real.lose_lock_now("a")
    until(lambda: len(diary.lines) > 40, "the last term")
    assert election.close()
    assert diary.check() == [*["expired"] * 20, "closed"]


class Blocked:
    """A hook that works on, whatever it is told, until it may end. In real time."""

    def __init__(self, election: Election) -> None:
        self.leadership: Leadership | None = None
        self.may_end = threading.Event()
        self.began = threading.Event()
        self.ended = threading.Event()
        election.on_elected(self.work)

    def work(self, leadership: Leadership) -> None:
        self.leadership = leadership
        self.began.set()
        assert self.may_end.wait(PATIENCE)
        self.ended.set()


def test_resign_waits_for_the_work_and_releases_after_it(real: Group) -> None:
    election, other = real["a"].election("job", stop_timeout=0.2), real["b"].election("job")
    blocked, diary = Blocked(election), Diary(election)
    election.volunteer()
    assert blocked.began.wait(PATIENCE)
    other.volunteer()
    assert election.resign() is False, "the work goes on"
    assert blocked.leadership is not None
    assert not election.is_leader, "from the call on"
    assert blocked.leadership.stopping.is_set()
    await_renewal(blocked.leadership)
    assert not other.is_leader
    assert blocked.leadership.held()
    assert not blocked.leadership.lost.is_set()
    blocked.may_end.set()
    until(lambda: other.is_leader, "the next one, once the work had stopped")
    until(lambda: len(diary.lines) == 2, "the hook")
    assert diary.check() == ["resigned"]
    assert blocked.leadership.lost.is_set()


def test_work_that_outlives_its_leadership_is_reported(real: Group, caplog: pytest.LogCaptureFixture) -> None:
    stuck: list[Leadership] = []
    election = real["a"].election("job", stop_timeout=0.1, on_stuck=stuck.append, lock_delay=0)
    blocked, diary = Blocked(election), Diary(election)
    election.volunteer()
    assert blocked.began.wait(PATIENCE)
    real.lose_lock_now("a")
    until(lambda: stuck, "on_stuck")
    assert stuck == [blocked.leadership]
    assert stuck[0].lost.is_set()
    # It stands for no other term meanwhile, and others may.
    with real["b"].election("job").lead(timeout=PATIENCE):
        assert not election.is_leader
        assert real.running[0]._caller.view.lock("election:job").queue == []
        blocked.may_end.set()
        until(lambda: len(diary.lines) == 2, "the hook")
    until(lambda: election.is_leader, "another term")
    election.close()
    coord.system.logs.flush(5.0)
    reports = [record.getMessage() for record in caplog.records if record.levelno == logging.ERROR]
    assert len(reports) == 1, reports
    assert "assert self.may_end.wait(PATIENCE)" in reports[0], "it does not say where the work is"


def test_work_that_outlives_its_member_is_reported(real: Group) -> None:
    """When all that could do something later has ended."""
    stuck: list[Leadership] = []
    election = real["a"].election("job", stop_timeout=0.1, on_stuck=stuck.append)
    blocked, diary = Blocked(election), Diary(election)
    election.volunteer()
    assert blocked.began.wait(PATIENCE)
    real.kill("a")
    until(lambda: stuck, "on_stuck")
    blocked.may_end.set()
    until(lambda: len(diary.lines) == 2, "the hook")
    assert diary.check() == ["stopped"]


ABORT = """
from coord.testing import Group
import threading
with Group(members=1) as group:
    election = group["a"].election("job", stop_timeout=0.1, on_stuck="abort")
    began = threading.Event()
    @election.on_elected
    def work(leadership):
        began.set()
        threading.Event().wait()
    election.volunteer()
    assert began.wait(20)
    group.lose_lock_now("a")
    threading.Event().wait(20)
"""


def test_a_process_can_be_aborted_that_does_not_stop_leading() -> None:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
    done = subprocess.run(
        [sys.executable, "-c", ABORT], capture_output=True, text=True, env=environment, timeout=60, check=False
    )
    assert done.returncode == 70, done.stderr
    assert "threading.Event().wait()" in done.stderr or "in work" in done.stderr


# -- called by the work itself


@pytest.mark.parametrize("end", [Election.resign, Election.close])
def test_a_hook_may_resign_and_does_not_wait_for_itself(real: Group, end: Any) -> None:
    election = real["a"].election("job")
    diary, answers = Diary(election), []
    election.on_elected(lambda leadership: answers.append(end(election)))
    election.volunteer()
    until(lambda: len(diary.lines) == 2, "the end of the term")
    assert answers == [False]
    assert diary.check() == ["resigned" if end is Election.resign else "closed"]
    with real["b"].election("job").lead(timeout=PATIENCE):
        assert not election.is_leader


def test_a_hook_may_stop_its_node(real: Group) -> None:
    election, stopped = real["a"].election("job"), threading.Event()
    diary = Diary(election)

    @election.on_elected
    def stop(leadership: Leadership) -> None:
        real["a"].stop()
        stopped.set()

    election.volunteer()
    assert stopped.wait(PATIENCE), "it waits for itself"
    until(lambda: len(diary.lines) == 2, "the hook")


# -- stopping the node


def test_stop_has_the_work_stopped_before_the_next_one_begins(real: Group) -> None:
    one, other = real["a"].election("job"), real["b"].election("job")
    events: list[str] = []
    began = threading.Event()

    @one.on_elected
    def work(leadership: Leadership) -> None:
        began.set()
        assert leadership.stopping.wait(PATIENCE)
        events.append("stopped" if leadership.held() else "too late")

    one.on_revoked(lambda leadership, reason: events.append(reason))
    other.on_elected(lambda leadership: events.append("the next one"))
    one.volunteer()
    assert began.wait(PATIENCE)
    other.volunteer()
    real["a"].stop()
    assert not one.is_leader
    until(lambda: len(events) == 3, "the next one")
    assert events == ["stopped", "closed", "the next one"]


def test_stop_leaves_the_lock_to_lapse_if_the_work_goes_on(real: Group) -> None:
    one, other = real["a"].election("job", lock_delay=0), real["b"].election("job")
    blocked = Blocked(one)
    one.volunteer()
    assert blocked.began.wait(PATIENCE)
    other.volunteer()
    real["a"].stop(timeout=0.2)
    assert not blocked.ended.is_set()
    holders = real["b"]._caller.view.lock("election:job").holders
    assert len(holders) == 1, "it was released, though its work went on"
    assert not other.is_leader
    real.lose_lock_now("a")
    until(lambda: other.is_leader, "the next one")
    blocked.may_end.set()
    assert blocked.ended.wait(PATIENCE)


def test_jeopardy_is_told_while_a_hook_works() -> None:
    with Group() as group:
        election = group["a"].election("job")
        told = threading.Event()
        election.on_jeopardy(lambda leadership: told.set())
        blocked = Blocked(election)
        election.volunteer()
        assert blocked.began.wait(PATIENCE)
        group.partition(["a"])
        assert told.wait(PATIENCE), "the hooks' thread was busy"
        blocked.may_end.set()


# -- threads


def test_there_is_no_thread_before_the_first_hook_and_none_after_the_last(real: Group) -> None:
    def threads() -> list[str]:
        return [thread.name for thread in threading.enumerate() if "election" in thread.name]

    plain = real["a"].election("job")
    with plain.lead():
        assert threads() == []
    election = real["a"].election("job")
    Diary(election)
    other = real["b"].election("job")
    Diary(other)
    election.volunteer()
    until(lambda: election.is_leader, "the first")
    other.volunteer()
    until(lambda: real["a"]._caller.view.lock("election:job").queue, "the candidate")
    assert len(threads()) == 1, threads()
    election.close()
    until(lambda: other.is_leader, "the next")
    other.close()
    until(lambda: threads() == [], "the threads' end")
    assert real["a"]._caller.elections.keys() == {"job"}
    assert real["a"]._caller.elections["job"] == []
