"""Run all lock campaigns and measurements, or those with all WORDs in their names, and print the tables.

``python tests locks [--quick] [WORD ...]``
"""

import argparse
import sys
from functools import partial

from real.campaigns.command import Runner, matches, print_row, table
from real.campaigns.faults.scenarios import network_for
from real.campaigns.locks import measurements
from real.campaigns.locks.campaign import HEAD, Campaign, Row, campaigns, run


def attempt(runner: Runner, campaign: Campaign) -> Row | None:
    """Run a campaign and print its row. Returns None if it failed."""
    name = f"{campaign.name}, {campaign.faults} faults ({network_for(campaign.network)})"
    row = runner.attempt(name, partial(run, campaign))
    if row is None:
        return None
    print_row(HEAD[1:], row.cells()[1:])
    print(f"    {dict(row.kinds)}", flush=True)
    for wait in row.exceeded:
        print(f"    exceeded: {wait}", flush=True)
    for wait in row.unexplained:
        print(f"    lost without a known cause: {wait}", flush=True)
    return row


def main() -> int:
    parser = argparse.ArgumentParser(prog="python tests locks", description=__doc__)
    parser.add_argument(
        "words", nargs="*", help="run only campaigns and measurements with all of these words in their names"
    )
    parser.add_argument("--quick", action="store_true", help="run only the short campaign, and short measurements")
    options = parser.parse_args()
    runner = Runner("locks")
    chosen = [one for one in campaigns(not options.quick) if matches(one.name, options.words)]
    rows = [row for one in chosen if (row := attempt(runner, one))]
    lines = []
    for one in measurements.ALL:
        if matches(one.name, options.words):
            for line in runner.attempt(one.name, partial(measurements.run, one, options.quick)) or []:
                print("    " + ": ".join(line), flush=True)
                lines.append(line)
    if rows:
        print(table(HEAD, [row.cells() for row in rows]))
    if lines:
        print(table(measurements.HEAD, lines))
    print(
        f"{sum(sum(row.kinds.values()) for row in rows)} faults, "
        f"{sum(row.hit for row in rows)} of them hit a working holder; "
        f"{sum(len(row.exceeded) for row in rows)} waits were too long"
    )
    return runner.finish()


if __name__ == "__main__":
    sys.exit(main())
