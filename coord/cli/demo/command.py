"""`coord demo`: runs three local members under write load, kills the leader, and verifies that no write is lost."""

from __future__ import annotations

import argparse
import math
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from itertools import pairwise

from coord._backends.control.errors import FAILED, OK, CommandError
from coord._platform.clock import clock
from coord._platform.signals import TERMINATION
from coord.cli.demo.processes import DemoGroup
from coord.cli.demo.screen import DRAW_SECONDS, Screen
from coord.cli.output import BOLD, CYAN, GREEN, RED, YELLOW, style
from coord.cli.subparsers import Subparsers

NAMES = ("a", "b", "c")
#: The demo fails if one step takes longer than this; each should take a few seconds at most.
LIMIT_SECONDS = 60.0
#: How long all members write undisturbed before the kill, before the restart, and after the restart.
_BEFORE_KILL, _BEFORE_RESTART, _AFTER_RESTART = 2.0, 1.5, 1.0
#: A socket path is limited to 107 bytes. A directory path of this length leaves room for the socket's name.
_DIRECTORY_BYTES_MAX = 90


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser(
        "demo",
        help="run three local members and watch a leader failover",
        description="Start three members on this machine, each in its own process and writing continuously. The demo "
        "kills the leader, waits for the failover, restarts the killed member, and verifies that no acknowledged write "
        "is lost and that all replicas match. It takes about 10 seconds and removes its files afterwards.",
    )
    parser.add_argument("--keep", action="store_true", help="keep writing until Ctrl-C, then verify again")
    parser.set_defaults(func=demo)


def demo(args: argparse.Namespace) -> int:
    # SIGTERM must also stop the members, so handle it like Ctrl-C.
    for number in TERMINATION:
        signal.signal(number, signal.default_int_handler)
    directory = _make_directory()
    screen, group = Screen(), DemoGroup(directory, NAMES)
    try:
        problems = Demo(screen, group, directory).run(keep=args.keep)
    finally:
        screen.finish()
        group.end()
        shutil.rmtree(directory, ignore_errors=True)
    return FAILED if problems else OK


class Demo:
    """One run of the demo."""

    def __init__(self, screen: Screen, group: DemoGroup, directory: str) -> None:
        self._screen = screen
        self._group = group
        self._directory = directory
        #: Members killed and not started again.
        self._killed: set[str] = set()
        self._applied_at_kill = 0

    def run(self, *, keep: bool) -> list[str]:
        """Run the demo and return the problems found. Raises CommandError if the demo cannot finish."""
        screen = self._screen
        screen.print_line(f"{style('coord demo', BOLD)}: three members, three processes, data in {self._directory}")
        screen.print_line()
        self._start_members()
        old = self._group.leader()
        assert old is not None
        pause = self._kill_leader(old)
        self._restart(old)
        problems = self._check()
        if keep and not problems:
            problems = self._run_until_interrupted()
        self._print_summary(problems, pause)
        return problems

    # -- the steps

    def _start_members(self) -> None:
        group, screen = self._group, self._screen
        for name in NAMES:
            group.start(name)
        screen.print_event("three members started; no leader yet")
        group.send("work")
        self._until(lambda: group.leader() is not None and all(group.counts.values()), "no leader was elected")
        screen.print_event(f"{self._describe_leader()}; the worker in each process writes every 20 ms", GREEN)
        self._run_for(_BEFORE_KILL)

    def _kill_leader(self, old: str) -> float:
        """Kill the leader, and return how long writes were paused, in seconds."""
        group, screen = self._group, self._screen
        others = [name for name in NAMES if name != old]
        self._applied_at_kill = self._applied(old)
        at = clock()
        group.kill(old)
        self._killed.add(old)
        screen.print_event(f"killed the leader, {old}, with SIGKILL", RED)

        def recovered() -> bool:
            return group.leader() in others and all(self._wrote_since(name, at) for name in others)

        self._until(recovered, "the remaining members did not recover")
        screen.print_event(f"{self._describe_leader()}; the failover was automatic", GREEN)
        # Run for several heartbeat intervals, so that every pause caused by the kill has ended.
        self._run_for(_BEFORE_RESTART)
        pauses = {name: _longest_pause(group.times[name], at) for name in others}
        shown = ", ".join(f"{seconds * 1000:.0f} ms at {name}" for name, seconds in pauses.items())
        screen.print_event(f"longest time between two successful writes around the kill: {shown}", CYAN)
        return max(pauses.values())

    def _restart(self, old: str) -> None:
        group, screen = self._group, self._screen
        at = clock()
        group.start(old)
        group.members[old].send("work")
        self._killed.discard(old)
        screen.print_event(f"restarted {old} with its existing data directory", YELLOW)
        self._until(lambda: group.status(old) is not None, f"{old} did not start")
        target = self._commit()
        self._until(lambda: self._applied(old) >= target, f"{old} did not catch up")
        self._until(lambda: self._wrote_since(old, at), f"{old} did not resume writing")
        missed = target - self._applied_at_kill
        screen.print_event(
            f"{old} has caught up on {missed} entries and is writing again, {clock() - at:.1f} s after restarting",
            GREEN,
        )
        self._run_for(_AFTER_RESTART)

    def _check(self) -> list[str]:
        """Stop all workers, then verify that the replicas match and contain every acknowledged write."""
        group, screen = self._group, self._screen
        group.paused.clear()
        group.send("pause")
        self._until(lambda: len(group.paused) == len(NAMES), "the workers did not stop writing")
        group.states.clear()
        group.send("report")
        self._until(self._indexes_match, "the members did not reach the same index")
        states = group.states
        index, hashes = states[NAMES[0]]["applied"], {name: states[name]["hash"] for name in NAMES}
        problems = missing_writes(group.written, {name: states[name]["values"] for name in NAMES})
        if len(set(hashes.values())) > 1:
            problems.append(f"the state hashes differ at index {index}: {hashes}")
        if not problems:
            screen.print_event(f"all three replicas match at index {index}: state hash {hashes[NAMES[0]]}", GREEN)
            screen.print_event(f"all {sum(group.counts.values())} acknowledged writes are on all three members", GREEN)
        return problems

    def _run_until_interrupted(self) -> list[str]:
        screen = self._screen
        try:
            screen.print_event("running until Ctrl-C", BOLD)
            self._group.send("work")
            self._run_for(math.inf)
        except KeyboardInterrupt:
            screen.print_event("checking once more")
        return self._check()

    def _print_summary(self, problems: list[str], pause: float) -> None:
        group, screen = self._group, self._screen
        rows, _ = self._view()
        screen.finish(erase=True)
        print()
        for line in screen.table_lines(rows):
            print(line)
        print()
        for problem in problems:
            print(f"  {style('wrong', RED)}  {problem}")
        if not problems:
            unknown = f"; {group.unknown} with an unknown outcome" if group.unknown else ""
            print(
                f"  {style('ok', GREEN)}  {sum(group.counts.values())} writes acknowledged, none lost{unknown}; "
                f"the failover paused writes for {pause * 1000:.0f} ms"
            )
        sys.stdout.flush()

    # -- waiting and drawing

    def _run_for(self, seconds: float) -> None:
        until = clock() + seconds
        while clock() < until:
            self._group.process_reports(min(DRAW_SECONDS, max(0.0, until - clock())))
            self._screen.show(*self._view())

    def _until(self, condition: Callable[[], bool], failure: str) -> None:
        """Process reports and redraw the screen until `condition` is true."""
        deadline = clock() + LIMIT_SECONDS
        while not condition():
            if clock() >= deadline:
                raise CommandError(f"the demo failed: {failure} within {LIMIT_SECONDS:g} s")
            self._group.process_reports(DRAW_SECONDS)
            self._screen.show(*self._view())

    def _view(self) -> tuple[list[list[str]], str]:
        """Return the table's rows and its footer."""
        group, rows = self._group, []
        for name in NAMES:
            status, writes = group.status(name), str(group.counts[name])
            if status is None:
                rows.append([name, "killed" if name in self._killed else "starting", "", "", "", writes, "", ""])
                continue
            behind = max(0, self._commit() - status["applied"])
            note = f"{behind} behind" if behind > _ORDINARY_LAG else ""
            numbers = [str(status[key]) for key in ("term", "commit", "applied")]
            rows.append([name, status["role"], *numbers, writes, status["hash"], note])
        keys = max((status["keys"] for name in NAMES if (status := group.status(name)) is not None), default=0)
        return rows, f"{sum(group.counts.values())} writes acknowledged, {keys} keys in the config map"

    def _describe_leader(self) -> str:
        name = self._group.leader()
        status = self._group.status(name) if name is not None else None
        assert status is not None, "must be called only while there is a leader"
        return f"{name} is the leader in term {status['term']}"

    def _commit(self) -> int:
        """Return the highest commit index that any member has reported."""
        return max((status["commit"] for name in NAMES if (status := self._group.status(name)) is not None), default=0)

    def _applied(self, name: str) -> int:
        status = self._group.status(name)
        return 0 if status is None else int(status["applied"])

    def _wrote_since(self, name: str, at: float) -> bool:
        times = self._group.times[name]
        return bool(times) and times[-1] > at

    def _indexes_match(self) -> bool:
        """Return whether all members have reported the same index. If the indexes differ, request new reports.

        The workers have stopped, and each member has applied the writes that were acknowledged to its own worker. A
        common index therefore covers every acknowledged write.
        """
        states = self._group.states
        if len(states) < len(NAMES):
            return False
        if len({state["applied"] for state in states.values()}) == 1:
            return True
        states.clear()
        self._group.send("report")
        return False


#: Members report one after the other, so a member that keeps up can seem to be this many entries behind.
_ORDINARY_LAG = 50


def missing_writes(written: dict[str, dict[str, int]], states: dict[str, dict[str, int]]) -> list[str]:
    """Return one line for each member that is missing acknowledged writes.

    A key may hold a higher number than the last acknowledged one, if a write with an unknown outcome was applied.
    """
    problems = []
    for name, values in sorted(states.items()):
        lost = [key for keys in written.values() for key, number in keys.items() if values.get(key, -1) < number]
        if lost:
            problems.append(f"{name} is missing {len(lost)} acknowledged writes, including {min(lost)}")
    return problems


def _longest_pause(times: list[float], at: float) -> float:
    """Return the longest gap between consecutive writes. Only gaps that end after the time `at` are considered."""
    return max((later - earlier for earlier, later in pairwise(times) if later > at), default=0.0)


def _make_directory() -> str:
    """Create a temporary directory whose path is short enough for Unix sockets."""
    directory = tempfile.mkdtemp(prefix="coord-demo-")
    if len(os.fsencode(directory)) <= _DIRECTORY_BYTES_MAX or not os.path.isdir("/tmp"):
        return directory
    os.rmdir(directory)
    return tempfile.mkdtemp(prefix="coord-demo-", dir="/tmp")
