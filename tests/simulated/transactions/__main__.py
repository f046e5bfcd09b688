"""Simulate two-phase commits in virtual time for many seeds, or find a seed that catches each mutant."""

import argparse
import gc
import logging
import sys
from collections import Counter

from simulated.transactions.failover import FailoverSimulation
from simulated.transactions.mutants import MUTANTS, first_catch, record_seed, recorded_seeds
from simulated.transactions.simulation import CommitSimulation


def run_seeds(seeds):
    seen = Counter()
    for seed in seeds:
        try:
            seen += CommitSimulation(seed).run() + FailoverSimulation(seed).run()
        except Exception as error:
            raise RuntimeError(f"seed {seed}") from error
    print(f"{len(seeds)} seeds, no violation: {dict(seen)}")


def report_mutant(name, seeds, record):
    """Try the mutant's recorded seed and then `seeds`. Print the result, and return whether the mutant was caught."""
    recorded = recorded_seeds()
    catch = first_catch(name, dict.fromkeys([recorded.get(name, seeds.start), *seeds]))
    if catch is None:
        print(f"{name}: NOT CAUGHT", flush=True)
        return False
    seed, violation = catch
    print(f"{name}: seed {seed}: {violation}"[:200], flush=True)
    if record:
        record_seed(name, seed)
    return True


parser = argparse.ArgumentParser(prog="python tests commits", description=__doc__)
parser.add_argument("--first", type=int, default=0, help="the first seed")
parser.add_argument("--seeds", type=int, default=300, help="how many seeds to run")
parser.add_argument("--mutants", action="store_true", help="find a seed that catches each mutant")
parser.add_argument("--record", action="store_true", help="with --mutants: save the seeds for the test suite")
options = parser.parse_args()
if options.record and not options.mutants:
    parser.error("--record requires --mutants")
seeds = range(options.first, options.first + options.seeds)
logging.disable()
gc.set_threshold(50_000)  # see tests/simulated/conftest.py
if options.mutants:
    missed = [name for name in MUTANTS if not report_mutant(name, seeds, options.record)]
    sys.exit(bool(missed))
run_seeds(seeds)
