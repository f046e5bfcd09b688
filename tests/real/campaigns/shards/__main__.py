"""Run the acceptance scenarios of shards on real processes, with keys and default options, and print measurements.

A gap is the time from the return of an item's function, or from the kill of its process, to the next call.
"""

import argparse
import os
import signal
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from real.campaigns.command import Runner
from real.campaigns.shards import scenarios
from real.campaigns.shards.fleet import ShardedFleet
from real.campaigns.shards.scenarios import Results, start


class Scenario(NamedTuple):
    description: str
    #: Arguments of `ShardedFleet`.
    fleet: dict[str, Any]
    steps: Sequence[Callable[[ShardedFleet], Results]]


_FORK = "fork", "fork-preload"
_ALL = "gunicorn-preload", "gunicorn", *_FORK
SCENARIOS = {
    "kill": Scenario(
        "12 items, 3 workers on one host; SIGKILL of a worker, 5 times",
        {"count": 12, "workers": [3], "servers": ["fork"]},
        [start, partial(scenarios.remove_workers, number=signal.SIGKILL, times=5)],
    ),
    "stop": Scenario(
        "12 items, 6 workers on three hosts; SIGTERM of a worker, 5 times",
        {"count": 12, "workers": [2, 2, 2], "servers": _FORK},
        [start, partial(scenarios.remove_workers, number=signal.SIGTERM, times=5)],
    ),
    "kill-host": Scenario(
        "12 items, 3 hosts with one worker; SIGKILL of a follower's host, then of the leader's",
        {"count": 12, "workers": [1, 1, 1], "servers": _FORK, "elastic": True},
        [start, partial(scenarios.kill_hosts, times=2)],
    ),
    "join": Scenario(
        "64 items, 4 workers; a fifth joins",
        {"count": 64, "workers": [2, 1, 1], "servers": _FORK},
        [start, scenarios.join],
    ),
    "replace": Scenario(
        "64 items; 8 workers are replaced one by one",
        {"count": 64, "workers": [3, 3, 2], "servers": _FORK},
        [start, scenarios.replace_workers],
    ),
    "pause": Scenario(
        "12 items, 3 workers; SIGSTOP of one for 30 s",
        {"count": 12, "workers": [1, 1, 1], "servers": ["fork-preload"], "fenced": True},
        [start, partial(scenarios.pause, seconds=30)],
    ),
    "large": Scenario(
        "1,024 items, 16 workers; then 20 s at rest",
        {"count": 1024, "workers": [6, 5, 5], "servers": _FORK},
        [scenarios.first_plan, partial(scenarios.rest, seconds=20)],
    ),
    "count": Scenario(
        "a roll-out with voters=3 changes count from 16 to 32",
        {"count": 16, "workers": [2, 2, 2], "servers": _ALL, "elastic": True},
        [start, partial(scenarios.change_count, count=32)],
    ),
    "roll-out": Scenario(
        "64 items, 3 hosts with 2 workers and voters=3; 5 roll-outs",
        {"count": 64, "workers": [2, 2, 2], "servers": _ALL, "elastic": True},
        [start, partial(scenarios.roll_out, times=5)],
    ),
    "gunicorn": Scenario(
        "64 items, 3 gunicorns with 2 workers, two with --preload; killed workers and a reload",
        {"count": 64, "workers": [2, 2, 2], "servers": ["gunicorn-preload", "gunicorn"]},
        [start, scenarios.restart_gunicorn_workers],
    ),
}


def run(scenario: Scenario, directory: Path) -> None:
    with ShardedFleet(directory, **scenario.fleet) as fleet:
        for step in scenario.steps:
            results = {**step(fleet), "load average": round(os.getloadavg()[0], 1)}
            print("  " + ", ".join(f"{what}: {value}" for what, value in results.items()), flush=True)
        fleet.finish()


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python tests sharded",
        description=__doc__,
        epilog="\n".join(f"{name:11}{scenario.description}" for name, scenario in SCENARIOS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help="default: all")
    parser.add_argument("--keep", action="store_true", help="keep the logs and the journal of a clean run too")
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(SCENARIOS):
        parser.error(f"unknown scenario {min(unknown)!r}. Choose from {', '.join(SCENARIOS)}.")
    runner = Runner("shards", keep=options.keep)
    for name in options.scenarios or SCENARIOS:
        runner.attempt(f"{name}: {SCENARIOS[name].description}", partial(run, SCENARIOS[name]))
    return runner.finish()


if __name__ == "__main__":
    sys.exit(main())
