"""Run the simulation: replay one seed, shrink a failure, or run many seeds.

``python tests simulation --seed 7 --trace`` prints every event of seed 7. ``--count 1000`` without a seed starts from a
random seed, which it prints.
"""

import argparse
import random
import sys

from simulated.simulation.case import Case, read_case
from simulated.simulation.ledger import add_run
from simulated.simulation.run import Totals, run_seeds
from simulated.simulation.shrink import shrink


def main() -> int:
    parser = argparse.ArgumentParser(prog="python tests simulation", description=__doc__)
    parser.add_argument("--seed", type=int, help="the seed, or the first of several; default: a random seed")
    parser.add_argument("--count", type=int, default=0, help="how many consecutive seeds to run")
    parser.add_argument("--trace", action="store_true", help="print every event of one seed")
    parser.add_argument("--shrink", action="store_true", help="shrink the failing case of one seed")
    parser.add_argument("--set", action="append", default=[], metavar="KNOB=VALUE", help="override a knob of one seed")
    parser.add_argument("--only", metavar="KIND:NUMBER,...", help="inject only these faults in one seed")
    parser.add_argument("--keep-going", action="store_true", help="do not stop at the first failure")
    parser.add_argument("--jobs", type=int, default=1, help="processes")
    parser.add_argument("--ledger", action="store_true", help="add a successful run to the totals in LEDGER.md")
    options = parser.parse_args()
    if options.seed is None:
        options.seed = random.SystemRandom().randrange(1 << 32)
        print(f"--seed {options.seed}", flush=True)
    if options.count:
        return many(options)
    case = read_case(options.seed, options.set, options.only)
    if options.shrink:
        smaller = shrink(case)
        print(f"{smaller.command()}\n  {smaller.knobs().describe()}")
        return 0
    if options.trace:
        print(case.knobs().describe())
    sim = case.run(print if options.trace else None)
    print(f"seed {case.seed}: {sim.timeline.count} events, {sim.truth.committed} entries committed, no violation")
    return 0


def many(options: argparse.Namespace) -> int:
    totals = Totals()
    for part in run_seeds(options.seed, options.count, options.jobs):
        totals.add(part)
        for failure in part.failures:
            print(f"seed {failure.seed}: {failure.kind}: {failure.message}")
            print(f"  replay: {Case(failure.seed).command()} --trace")
        print(f"{totals.seeds} seeds, {len(totals.failures)} failed", file=sys.stderr, flush=True)
        if totals.failures and not options.keep_going:
            break
    print(totals.describe())
    for name in totals.never_met():
        print(f"  probe never reached: {name}")
    if totals.failures:
        print(f"{len(totals.failures)} of {totals.seeds} seeds failed: {[failure.seed for failure in totals.failures]}")
    elif options.ledger:
        add_run(options.seed, totals)
    return bool(totals.failures)


if __name__ == "__main__":
    sys.exit(main())
