"""Run a schedule on three machines with three gunicorn workers each, and inject faults into its preferred worker.

The group uses keys and default options. A scenario fails if runs overlap, a due time runs twice without a crash, a
graceful restart cuts off a run, or a due time is missed outside a fault. The delay is the time from due to start.
"""

import argparse
import itertools
import os
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from real.campaigns.command import Runner, table
from real.campaigns.schedules import faults, journal
from real.jobs.schedules.driver import Event, ScheduleDriver, command_harness
from support.releases import PREVIOUS, unpack

FAULTS: dict[str, Callable[[ScheduleDriver], list[Event]]] = {
    "SIGSTOP": partial(faults.freeze, runs=2),
    "SIGSTOP beyond the session TTL": faults.freeze_beyond_session,
    "SIGSTOP in a run": faults.freeze_in_run,
    "blocked event loop": partial(faults.block, runs=2),
    "SIGKILL": faults.kill,
    "SIGKILL in a run": faults.kill_in_run,
    "SIGTERM in a run": faults.terminate_in_run,
    "reload": faults.reload,
}


class Scenario(NamedTuple):
    description: str
    kind: str
    #: The numbers of the machines that run the previous release.
    older: Sequence[int] = ()


SCENARIOS = {
    "sync": Scenario("a function; gunicorn --preload", "gunicorn-preload"),
    "async": Scenario("a coroutine function; uvicorn workers", "gunicorn-asgi"),
    "previous": Scenario("a function; two of the machines run the previous release", "gunicorn", (1, 2)),
}


def run(scenario: Scenario, period: float, seconds: float, directory: Path) -> None:
    releases = {number: unpack(PREVIOUS, directory) for number in scenario.older}
    names = [name for name in FAULTS if name != "blocked event loop" or scenario.kind == "gunicorn-asgi"]
    starts: dict[str, list[Event]] = defaultdict(list)
    lost: dict[str, list[int]] = defaultdict(list)
    with command_harness(directory) as harness:
        driver = ScheduleDriver(harness, scenario.kind, [3, 3, 3], period=period, releases=releases)
        driver.start()
        faults.preferred(driver)
        began = time.time()
        for count, name in enumerate(itertools.cycle(names)):
            if count >= len(names) and time.time() > began + seconds:
                break
            before = len(journal.missed(driver.events(*journal.KINDS), period)[0])
            starts[name] += FAULTS[name](driver)
            lost[name].append(len(journal.missed(driver.events(*journal.KINDS), period)[0]) - before)
        driver.stop()
        events = driver.events(*journal.KINDS)
    affected = set(itertools.chain(*starts.values()))
    starts["none"] = [
        event for event in events if event.kind == "start" and event.due > began and event not in affected
    ]
    rows = []
    for name, found in starts.items():
        delays = [start.time - start.due for start in found] or [float("nan")]
        counts = len(lost[name]), len(found), sum(lost[name])
        rows.append([name, *map(str, counts), f"{statistics.median(delays):.3f} s", f"{max(delays):.3f} s"])
    print(table(["fault", "times", "runs", "missed", "median delay", "longest delay"], rows))
    print(f"{time.time() - began:.0f} s, load average {os.getloadavg()[0]:.1f}", flush=True)
    journal.check(events)
    unexplained = [due for due in journal.missed(events, period)[1] if due > began]
    assert not unexplained, f"due times were missed without a fault: {unexplained}"


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python tests scheduled",
        description=__doc__,
        epilog="\n".join(f"{name:10}{scenario.description}" for name, scenario in SCENARIOS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help="default: all")
    parser.add_argument("--period", type=int, default=2, choices=(1, 2), help="seconds between due times; default: 2")
    parser.add_argument("--seconds", type=float, default=0.0, help="repeat the faults for this long in each scenario")
    parser.add_argument("--keep", action="store_true", help="keep the logs and the journal of a clean run too")
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(SCENARIOS):
        parser.error(f"unknown scenario {min(unknown)!r}. Choose from {', '.join(SCENARIOS)}.")
    runner = Runner("schedules", keep=options.keep)
    for name in options.scenarios or SCENARIOS:
        scenario = SCENARIOS[name]
        runner.attempt(f"{name}: {scenario.description}", partial(run, scenario, options.period, options.seconds))
    return runner.finish()


if __name__ == "__main__":
    sys.exit(main())
