"""Registrations that are made before a fork, and checked in the child. Each function is one scenario.

This is a program, so that the test runner is not forked. For each name on stdin it runs that scenario in a new process,
and prints the outcome.
"""

import logging
import multiprocessing
import os
import subprocess
import sys
import tempfile
import threading
from logging.handlers import QueueHandler
from queue import Queue
from typing import Any

import pytest

import coord
from real.opening import descriptor_scenarios  # noqa: F401 - adds its scenarios
from real.opening.scenario import SCENARIOS, in_child, open_here, scenario
from support.waiting import MAX_WAIT, until


def take(queue: Queue[Any], count: int) -> list[Any]:
    return [queue.get(timeout=MAX_WAIT) for _ in range(count)]


@scenario
def a_child_that_never_calls_the_handle_gets_changes() -> None:
    here, flags = open_here(attach_after=0.01), {}
    here.config["flag"] = "old"
    here.config.watch("flag", callback=lambda event: flags.update({event.key: event.value}))
    until(lambda: flags, "the flag arrives")
    in_child(lambda: until(lambda: flags["flag"] == "new", "the new flag"), lambda: here.config.put("flag", "new"))


@scenario
def watches_resume_without_a_gap() -> None:
    here, busy, release, parent = open_here(), threading.Event(), threading.Event(), os.getpid()
    values: list[int] = []

    def slow_callback(event: coord.Event) -> None:
        if event.value == 2 and os.getpid() == parent:
            busy.set()
            release.wait(MAX_WAIT)
        values.append(event.value)

    here.config["k"] = 1
    here.config.watch("k", conflate=False, callback=slow_callback)
    iterator = here.config.watch("k", conflate=False)
    here.config["k"] = 2
    here.config["k"] = 3
    assert busy.wait(MAX_WAIT) and next(iterator).value == 1

    def check() -> None:
        assert [next(iterator).value for _ in range(4)] == [2, 3, 4, None]
        until(lambda: len(values) >= 5, "the callback has all events")
        assert values == [1, 2, 3, 4, None]

    # The grandchild inherits from a child that has not attached.
    in_child(lambda: (in_child(check), check()), lambda: (here.config.put("k", 4), here.config.delete("k")))
    release.set()


@scenario
def watches_catch_up_or_fail_when_the_history_is_gone() -> None:
    here = open_here(options={"history_revisions": 10})
    here.config["k/kept"] = here.config["k/deleted"] = 1
    conflating, complete = here.config.watch("k/"), here.config.watch("k/", initial=False, conflate=False)
    assert {next(conflating).key, next(conflating).key} == {"k/kept", "k/deleted"}

    def write() -> None:
        del here.config["k/deleted"]
        for number in range(100):
            here.config["k/new"] = number

    def check() -> None:
        events = next(conflating), next(conflating)
        assert {(event.key, event.value) for event in events} == {("k/new", 99), ("k/deleted", None)}
        with pytest.raises(coord.Compacted):
            next(complete)

    in_child(check, write)


@scenario
def watches_can_end_before_the_child_attaches() -> None:
    here, ends = open_here(), Queue()
    closed = here.config.watch("a", callback=repr, on_end=ends.put)
    here.config.watch("b", callback=repr, on_end=ends.put)
    observation = here.election("e").observe()
    assert next(observation) is None

    def check() -> None:
        closed.close()
        here.stop()
        assert [type(end) for end in take(ends, 2)] == [type(None), coord.ClosedError]
        with pytest.raises(coord.ClosedError):
            next(observation)
        assert here.start().config.put("k", 1)

    in_child(check)


@scenario
def a_callback_does_not_continue_in_the_child_that_it_forks() -> None:
    here, ends, done = open_here(), Queue(), Queue()

    def check() -> None:
        here.config["k"] = os.getpid()
        assert isinstance(ends.get(timeout=MAX_WAIT), coord.ForkedError)

    here.config.watch("k", callback=lambda event: event.value or done.put(in_child(check)), on_end=ends.put)
    here.config["k"] = 0
    take(done, 1)


@scenario
def observations_continue() -> None:
    here, leaders = open_here(), []
    election = here.election("e")
    election.observe(leaders.append)
    iterator = election.observe()
    assert next(iterator) is None
    until(lambda: leaders, "the first report")
    parent = here.name

    def check() -> None:
        assert next(iterator).name == parent
        until(lambda: leaders[-1] and leaders[-1].name == parent, "the callback reports the leader")

    in_child(check, lambda: (election.volunteer(), until(lambda: election.is_leader, "the parent leads")))


@scenario
def the_child_joins_parties_and_takes_a_fixed_name_over() -> None:
    here, reports = open_here(attach_after=0.01), [{}]
    own, fixed, left = here.party("p", 1), here.party("p", 2, member="host"), here.party("left")
    for party in (own, fixed, left):
        party.join()
    left.leave()
    own.watch(reports.append)
    parent = here.name

    def check() -> None:
        assert (own.joined, fixed.joined, left.joined) == (True, True, False)
        until(lambda: reports[-1] == {parent: 1, here.name: 1, "host": 2}, "the child is listed")
        here.config["joined"] = True
        key = "coord/party/p/host"
        until(lambda: (entry := here.config.entry(key)) and entry.session == here.session.id, "the takeover")

    in_child(lambda: None)
    threading.Thread(target=lambda: (until(lambda: "joined" in here.config, "the child joins"), fixed.leave())).start()
    in_child(check)


@scenario
def parent_and_child_are_two_participants_of_a_double_barrier() -> None:
    barrier = open_here().double_barrier("b", 2)
    entered = Queue()

    def enter() -> None:
        assert barrier.enter() and barrier.leave()

    in_child(enter, threading.Thread(target=lambda: entered.put(enter())).start)
    take(entered, 1)


@scenario
def session_callback_health_check_and_recovery_continue() -> None:
    coord.Options.keepalive = 0.05  # the interval of the health check
    called = set()

    def record(what: str) -> bool:
        called.add((what, os.getpid()))
        return True

    here = open_here(attach_after=0.01, healthcheck=lambda: record("health"))
    here.session.on_change(lambda state: record("session"))
    here.transactions.register("db", connect=lambda: record("recovery"))

    def check() -> None:
        until(lambda: {("health", os.getpid()), ("recovery", os.getpid())} <= called, "both run")
        here.stop()
        until(lambda: ("session", os.getpid()) in called, "the end of the session is reported")

    in_child(check)


@scenario
def a_candidate_leads_in_a_child_that_never_calls_the_handle() -> None:
    here, leaders = open_here(attach_after=0.01), []
    here.on_leader(lambda leadership: (yield leaders.append(os.getpid())))
    closed = here.election("closed")
    closed.close()
    until(lambda: leaders, "the parent leads")

    def check() -> None:
        until(lambda: os.getpid() in leaders, "the child leads")
        with pytest.raises(coord.ClosedError):
            closed.volunteer()

    in_child(check, here.stop)


@scenario
def a_readiness_probe_attaches_the_child() -> None:
    health = open_here().health()
    in_child(lambda: until(lambda: not health.why_not_ready(), "the child is ready"))


@scenario
def children_of_subprocess_and_idle_children_start_no_thread() -> None:
    here = open_here()

    def check() -> None:
        assert len(os.listdir("/proc/self/task")) == 1

    in_child(check)
    here.config.watch("k", callback=repr)
    subprocess.run([sys.executable, "-S", "-c", ""], preexec_fn=check, check=True)


@scenario
def a_multiprocessing_child_warns_and_attaches_only_when_used() -> None:
    here, records, values = open_here(attach_after=0.2), Queue(), Queue()
    logging.getLogger("coord").addHandler(QueueHandler(records))
    here.config.watch("k", callback=lambda event: values.put(event.value))

    def check() -> None:
        until(lambda: "the watch on 'k'" in records.get(timeout=MAX_WAIT).getMessage(), "the warning")
        assert here._caller.loop is None
        here.config["k"] = 1
        assert take(values, 1) == [1]

    child = multiprocessing.get_context("fork").Process(target=check)
    child.start()
    child.join()
    assert child.exitcode == 0


@scenario
def without_attach_iterators_raise_in_the_child() -> None:
    here = open_here(on_fork="raise")
    watch, observation = here.config.watch("k"), here.election("e").observe()
    assert next(observation) is None

    def check() -> None:
        for call in (watch.__next__, observation.__next__, here.start):
            with pytest.raises(coord.ForkedError):
                call()

    in_child(check)


@scenario
def a_stopped_handle_stays_stopped_in_the_child_until_it_is_started() -> None:
    here, leaders = open_here(attach_after=0.01), []
    here.on_leader(lambda leadership: (yield leaders.append(os.getpid())))
    here.stop()

    def check() -> None:
        with pytest.raises(coord.ClosedError):
            here.config["k"] = 1
        with here:
            until(lambda: os.getpid() in leaders, "the child leads")

    in_child(check)


@scenario
def a_watch_of_an_earlier_run_does_not_attach_the_child() -> None:
    here, busy = open_here(), threading.Event()
    here.config["k"] = 1
    # The callback is still running, so the end of its watch has not been reported.
    here.config.watch("k", callback=lambda event: (busy.set(), threading.Event().wait(MAX_WAIT)))
    assert busy.wait(MAX_WAIT)
    here.stop(0.2)
    here.start()

    def check() -> None:
        assert not here._caller.activities(served=False)

    in_child(check)


if __name__ == "__main__":
    for line in sys.stdin:
        with tempfile.TemporaryDirectory(prefix="coord") as directory:
            os.chdir(directory)
            try:
                in_child(SCENARIOS[line.strip()])
            except AssertionError:
                print("failed", flush=True)
            else:
                print("passed", flush=True)
