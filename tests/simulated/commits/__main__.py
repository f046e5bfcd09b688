"""Two-phase commits in virtual time, seed after seed; or the first seed that catches each known mistake."""

from __future__ import annotations

import argparse
import logging
from collections import Counter

from commits.failover import FailoverSimulation
from commits.mutants import MUTANTS, first_catch
from commits.simulation import CommitSimulation

parser = argparse.ArgumentParser(prog="python tests commits", description=__doc__)
parser.add_argument("--first", type=int, default=0)
parser.add_argument("--seeds", type=int, default=300)
parser.add_argument("--mutants", action="store_true")
options = parser.parse_args()
seeds = range(options.first, options.first + options.seeds)
logging.disable()
if options.mutants:
    for name in MUTANTS:
        print(f"{name}: {first_catch(name, seeds)}"[:200], flush=True)
else:
    seen = Counter()
    for seed in seeds:
        try:
            seen += CommitSimulation(seed).run() + FailoverSimulation(seed).run()
        except Exception as error:
            raise RuntimeError(f"seed {seed}") from error
    print(f"{len(seeds)} seeds, no violation: {dict(seen)}")
