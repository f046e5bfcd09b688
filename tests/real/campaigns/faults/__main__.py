"""Run all faults, or those named, and print the table: ``python tests faults [--quick] [WORD ...]``."""

import argparse
import sys
from functools import partial

from real.campaigns.command import Runner, matches, print_row, table
from real.campaigns.faults.scenarios import HEAD, Scenario, network_for, reason_to_skip, run, scenarios
from support.skips import is_forbidden


def attempt(runner: Runner, one: Scenario) -> list[str]:
    """Run a scenario if this machine can, and return its row of the table."""
    if reason := reason_to_skip(one):
        return [one.name, *([""] * (len(HEAD) - 2)), f"SKIPPED: {reason}"]
    network = network_for(one.network)
    if row := runner.attempt(f"{one.name} ({network})", partial(run, one)):
        print_row(HEAD[2:], row.cells()[2:])
        return row.cells()
    _, error = runner.failures[-1]
    first = str(error).split("\n")[0][:300].replace("|", "/")
    return [one.name, network, *([""] * (len(HEAD) - 3)), f"FAILED: {first}"]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python tests faults", description=__doc__)
    parser.add_argument("words", nargs="*", help="run only faults with all of these words in their names")
    parser.add_argument("--quick", action="store_true", help="run only the series of faults")
    parser.add_argument("--keep", action="store_true", help="keep the files of successful runs too")
    options = parser.parse_args()
    runner = Runner("faults", keep=options.keep)
    selected = [one for one in scenarios(options.quick) if matches(one.name, options.words)]
    print(table(HEAD, [attempt(runner, one) for one in selected]))
    return runner.finish() or int(any(is_forbidden(reason) for reason in map(reason_to_skip, selected) if reason))


if __name__ == "__main__":
    sys.exit(main())
