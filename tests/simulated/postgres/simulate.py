"""Run the PostgreSQL backend in virtual time, under random faults, seed after seed."""

import argparse
import gc
import logging
import sys

from simulated.postgres.random_faults import RandomRun


def main() -> int:
    parser = argparse.ArgumentParser(prog="python tests postgres-simulation", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--count", type=int, default=100, help="how many seeds to run")
    parser.add_argument("--trace", action="store_true", help="print the faults, the grants and the workers' logs")
    options = parser.parse_args()
    if options.count < 1:
        parser.error("--count must be at least 1")
    if options.trace:
        logging.basicConfig(level=logging.INFO, stream=sys.stdout, format="         %(message)s")
    else:
        logging.disable()
    gc.set_threshold(50_000)
    failures = grants = 0
    for seed in range(options.seed, options.seed + options.count):
        run = RandomRun(seed, print if options.trace else None)
        try:
            run.run()
        except Exception as error:
            if options.trace:
                raise
            failures += 1
            print(f"{parser.prog} --seed {seed} --count 1 --trace\n  {type(error).__name__}: {error}", flush=True)
        grants += run.group.invariants.grants
    print(f"{options.count} seeds, {failures} failed, {grants} locks granted")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
