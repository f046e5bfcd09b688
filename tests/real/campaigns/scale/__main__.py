"""Measure the cost of a large state and a long log, and print a table. WORDs select measurements by name.

``python tests scale [--small] [--keys N] [WORD ...]`` takes about five minutes with the default of a million keys.
"""

import argparse
import sys
from functools import partial

from real.campaigns.command import Runner, matches, table
from real.campaigns.scale.measurements import ALL, FULL, HEAD, SMALL, Lines


def main() -> int:
    parser = argparse.ArgumentParser(prog="python tests scale", description=__doc__)
    parser.add_argument("words", nargs="*", help="run only measurements with all of these words in their names")
    parser.add_argument("--small", action="store_true", help="use a few thousand keys, as a smoke test")
    parser.add_argument("--keys", type=int, help="the number of keys")
    options = parser.parse_args()
    scale = SMALL if options.small else FULL
    if options.keys:
        scale = scale._replace(keys=options.keys)
    lines: Lines = []
    runner = Runner("scale")
    for one in ALL:
        if matches(one.name, options.words):
            for line in runner.attempt(one.name, partial(one.measure, scale=scale)) or []:
                print("    " + ": ".join(line), flush=True)
                lines.append(line)
    print(table(HEAD, lines))
    return runner.finish()


if __name__ == "__main__":
    sys.exit(main())
