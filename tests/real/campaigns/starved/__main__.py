"""Measure how a CPU-bound application slows down the group that it leads, in thread mode and in process mode.

``python tests starved [--seconds 60] [--turns 5] [--mode process] [WORD ...]`` runs the loads that have all WORDs in
their names.
"""

import argparse
import tempfile
from pathlib import Path

from real.campaigns.command import matches, table, table_row
from real.campaigns.starved.campaign import HEAD, LOADS, MODES, run


def main() -> None:
    parser = argparse.ArgumentParser(prog="python tests starved", description=__doc__)
    parser.add_argument("words", nargs="*")
    parser.add_argument("--seconds", type=float, default=60.0, help="how long each load runs")
    parser.add_argument(
        "--turns", type=int, default=5, help="the number of busy phases into which --seconds is divided"
    )
    parser.add_argument("--mode", choices=MODES)
    chosen = parser.parse_args()
    print(table(HEAD, []), flush=True)
    for load in LOADS:
        for mode in [chosen.mode] if chosen.mode else MODES:
            if matches(load, chosen.words):
                with tempfile.TemporaryDirectory(prefix="coord-") as place:
                    outcome = run(Path(place), mode, load, chosen.seconds, chosen.turns)
                print(table_row(outcome.cells()), flush=True)


if __name__ == "__main__":
    main()
