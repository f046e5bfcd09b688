"""Repeatedly kill the process that runs a machine's member, and print how long writes were unavailable.

``python tests opening [--kills 10] [--processes 8]``
"""

import argparse
import tempfile
from pathlib import Path

from real.opening.campaign import run, table


def main() -> None:
    parser = argparse.ArgumentParser(prog="python tests opening", description=__doc__)
    parser.add_argument("--kills", type=int, default=10)
    parser.add_argument("--processes", type=int, default=8)
    chosen = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="coord-") as place:
        rows = run(Path(place), chosen.kills, chosen.processes)
    print(table(rows))


if __name__ == "__main__":
    main()
