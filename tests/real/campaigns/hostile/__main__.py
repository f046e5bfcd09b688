"""Run all attacks, or those with all WORDs in their names, against a test group, and print a table.

``python tests hostile [--seconds N] [WORD ...]``
"""

import argparse
import os
import sys
import tempfile
from pathlib import Path

from real.campaigns.command import matches, table
from real.campaigns.hostile.attacks import ATTACKS
from real.campaigns.hostile.campaign import HEAD, AttackedGroup

#: Use memory if possible, so that disk latency does not affect the measurements.
PLACE = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None


def main() -> int:
    parser = argparse.ArgumentParser(prog="python tests hostile", description=__doc__)
    parser.add_argument("words", nargs="*", help="run only attacks with all of these words in their names")
    parser.add_argument(
        "--seconds",
        type=float,
        default=10.0,
        help="the duration of each attack, and of the baseline before it (default: 10)",
    )
    options = parser.parse_args()
    outcomes = []
    with tempfile.TemporaryDirectory(prefix="coord-hostile-", dir=PLACE) as place, AttackedGroup(Path(place)) as group:
        for attack in ATTACKS:
            if matches(attack, options.words):
                print(f"... {attack}", flush=True)
                outcomes.append(group.attacked([attack], options.seconds, options.seconds))
                print("    " + "; ".join(outcomes[-1].cells()[1:]), *outcomes[-1].errors[:3], sep="\n    ", flush=True)
    print(table(HEAD, [outcome.cells() for outcome in outcomes]))
    failed = [outcome.attack for outcome in outcomes if not outcome.well]
    print(f"{len(outcomes)} attacks; over the limits: {', '.join(failed) or 'none'}")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
