"""Run random schedules of registers or of three-phase commit, or report how each mutant is caught."""

import argparse
from collections import Counter

from simulated.paxos.mutants import MUTANTS, first_catch
from simulated.paxos.schedules import registers, three_phase

parser = argparse.ArgumentParser(prog="python tests paxos", description=__doc__)
parser.add_argument("--first", type=int, default=0)
parser.add_argument("--seeds", type=int, default=200_000)
parser.add_argument("--three-phase", action="store_true")
parser.add_argument("--mutants", action="store_true")
options = parser.parse_args()
seeds = range(options.first, options.first + options.seeds)
if options.mutants:
    for name in MUTANTS:
        print(f"{name}: {first_catch(name, seeds)}", flush=True)
else:
    seen = Counter()
    for seed in seeds:
        try:
            seen += (three_phase if options.three_phase else registers)(seed)
        except Exception as error:
            raise RuntimeError(f"seed {seed}") from error
    print(f"{len(seeds)} schedules, no violation: {dict(seen)}")
