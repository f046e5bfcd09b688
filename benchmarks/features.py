"""`python -m benchmarks.features`: the CPU time of every feature through each interface, at several sizes.

Each row is the CPU time of one unit of work, summed over all of coord's processes. It includes their idle cost while
the row ran, but not the time of a database server. A row should not grow with the size, unless it lists everything.
Compare a row with its siblings and its peer, and repeat a suspect before you profile it. Linux only.
"""

import argparse
import os
import sys

from benchmarks.features_scenarios import SCENARIOS
from benchmarks.processes import JsonProcess, temporary_directory

#: Seconds after which a scenario fails.
_SCENARIO_SECONDS = 3600.0


def measure(name: str, size: int, arguments: argparse.Namespace) -> dict[str, float]:
    """Run a scenario in a new process and a new group. Return the CPU time of each row in seconds."""
    with temporary_directory() as directory:
        process = JsonProcess([sys.executable, "-m", "benchmarks.features_scenarios"], directory / f"{name}.log")
        try:
            settings = {setting: getattr(arguments, setting) for setting in ("prefix", "endpoints", "effort")}
            rows: dict[str, float] = process.ask(name, _SCENARIO_SECONDS, size=size, path=str(directory), **settings)
            return rows
        finally:
            process.stop()


def main() -> None:
    parser = argparse.ArgumentParser("python -m benchmarks.features", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="SCENARIO", help=f"any of {', '.join(SCENARIOS)}")
    parser.add_argument("--factors", nargs="+", type=float, default=[1, 10], help="multiples of the usual sizes")
    parser.add_argument("--prefix", default="", help="a start for the many names of a scenario, of up to 120 bytes")
    parser.add_argument("--endpoints", metavar="URL", help="a scratch PostgreSQL or etcd, which keeps each group")
    parser.add_argument("--effort", type=float, default=1.0, help="scales the repetitions and the idle periods")
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - set(SCENARIOS):
        parser.error(f"unknown scenarios: {', '.join(sorted(unknown))}")
    if min(*arguments.factors, arguments.effort) <= 0:
        parser.error("--factors and --effort must be positive")
    for variable in [name for name in os.environ if name.startswith("COORD_")]:
        del os.environ[variable]  # the workers must not join a deployment that the environment describes
    for name in arguments.names or SCENARIOS:
        function, usual_size, needs_members = SCENARIOS[name]
        if arguments.endpoints and needs_members:
            continue
        sizes = [max(2, round(usual_size * factor)) for factor in arguments.factors]
        columns = [measure(name, size, arguments) for size in sizes]
        print(f"{name}: {function.__doc__}\n\n| CPU time | {' | '.join(f'n = {size:,}' for size in sizes)} | growth |")
        print(f"|---|{'--:|' * (len(sizes) + 1)}")
        for row, first in columns[0].items():
            cells = " | ".join(f"{1000 * column[row]:,.3f} ms" for column in columns)
            print(f"| {row} | {cells} | {columns[-1][row] / first:.1f}x |")
        print(flush=True)


if __name__ == "__main__":
    main()
