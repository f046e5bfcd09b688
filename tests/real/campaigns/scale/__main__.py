"""Measure the cost of a large state and a long log, and print a table. WORDs select measurements by name.

``python tests scale [--small] [--keys N] [WORD ...]`` takes about five minutes with the default of a million keys.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import traceback
from pathlib import Path

from campaigns.scale.measurements import ALL, FULL, HEAD, SMALL, Lines


def table(lines: Lines) -> str:
    return "\n".join(f"| {' | '.join(cells)} |" for cells in [HEAD, ["---"] * len(HEAD), *lines])


def main() -> int:
    parser = argparse.ArgumentParser(prog="python tests scale", description=__doc__)
    parser.add_argument("words", nargs="*", help="only what has all of these in its name")
    parser.add_argument("--small", action="store_true", help="a few thousand keys, to see that it works")
    parser.add_argument("--keys", type=int, help="so many keys")
    options = parser.parse_args()
    scale = SMALL if options.small else FULL
    if options.keys:
        scale = scale._replace(keys=options.keys)
    lines: Lines = []
    failed = 0
    for one in ALL:
        if not all(word in one.name for word in options.words):
            continue
        print(f"... {one.name}", flush=True)
        with tempfile.TemporaryDirectory(prefix="coord-scale-") as place:
            try:
                found = one.measure(Path(place), scale)
            except Exception:
                traceback.print_exc()
                failed += 1
                continue
        for line in found:
            print("    " + ": ".join(line), flush=True)
        lines += found
    print(table(lines))
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
