"""Run campaigns, or those that have all WORDs in their names, and print the tables.

``python tests membership [--quick] [--times N] [WORD ...]``
"""

import argparse
import sys
from functools import partial

from real.campaigns.command import Runner, matches, print_row, table
from real.campaigns.membership import midway, misuse, rolling
from real.campaigns.membership.campaign import HEAD, run
from real.campaigns.membership.crowd import CROWDS
from real.campaigns.membership.crowd import HEAD as CROWD_HEAD
from real.campaigns.membership.crowd import run as run_crowd


def main() -> int:
    parser = argparse.ArgumentParser(prog="python tests membership", description=__doc__)
    parser.add_argument("words", nargs="*", help="run only campaigns with all of these words in their names")
    parser.add_argument("--quick", action="store_true", help="run only the short campaigns")
    parser.add_argument("--times", type=int, default=1, help="how many times to run each campaign")
    options = parser.parse_args()
    runner = Runner("membership")

    def wanted(name: str, in_quick: bool) -> bool:
        return (in_quick or not options.quick) and matches(name, options.words)

    chosen = [one for one in (*rolling.CAMPAIGNS, *midway.CAMPAIGNS) if wanted(one.name, one.quick)]
    rows = []
    for one in chosen:
        for _ in range(options.times):
            if row := runner.attempt(one.name, partial(run, one)):
                print_row(HEAD[1:], row.cells()[1:])
                rows.append(row.cells())
    misused = [runner.attempt(name, do) for name, do in misuse.ALL.items() if wanted(name, True)]
    crowds = [(one, runner.attempt(one.name, partial(run_crowd, one))) for one in CROWDS if wanted(one.name, one.quick)]
    if rows:
        print(table(HEAD, rows))
    if misused:
        print(table(misuse.HEAD, [cells for case in misused if case is not None for cells in case]))
    for crowd, outcome in crowds:
        if outcome is not None:
            print(f"{crowd.name}:\n{table(CROWD_HEAD, outcome.rows)}\n" + "\n".join(outcome.notes))
    return runner.finish()


if __name__ == "__main__":
    sys.exit(main())
