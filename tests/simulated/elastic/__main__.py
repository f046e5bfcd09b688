"""Run scenarios of elastic groups in virtual time, or find the first seed that catches each mutant."""

import argparse
import gc
import logging
import sys
import time

from simulated.elastic.mutants import MUTANTS, first_catch
from simulated.elastic.scenarios import SCENARIOS, Results, Run

_FAILURES_SHOWN = 3


def run_seeds(name: str, seeds: range, full: bool, trace: bool) -> bool:
    """Print the failures and the worst measurements of a scenario. Return whether all seeds passed."""
    worst: Results = {}
    failed, started_at = [], time.process_time()
    for seed in seeds:
        try:
            results = SCENARIOS[name](Run(seed, full, print if trace else None))
        except Exception as error:
            failed.append(seed)
            if len(failed) <= _FAILURES_SHOWN:
                print(f"python tests elastic {name} --first {seed} --seeds 1 --trace{' --full' * full}")
                print(f"{type(error).__name__}: {error}", flush=True)
            if trace:
                raise
        else:
            worst = {key: max(value, worst.get(key, value)) for key, value in results.items()}
    cost = (time.process_time() - started_at) / len(seeds)
    measured = "".join(f"; {key}: {value:.2f}" for key, value in worst.items())
    outcome = f"{len(failed)} FAILED {failed[:20]}" if failed else "none failed"
    print(f"{name}: {len(seeds)} seeds, {outcome}; {cost:.3f} CPU seconds per seed{measured}", flush=True)
    return not failed


def report_mutant(name: str, seeds: range) -> bool:
    """Print the first seed that catches a mutant, and return whether there is one."""
    seed = first_catch(MUTANTS[name], seeds)
    print(f"{name}: {'NOT CAUGHT' if seed is None else f'seed {seed}'}", flush=True)
    return seed is not None


def main() -> int:
    parser = argparse.ArgumentParser(prog="python tests elastic", description=__doc__)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"default: all of {', '.join(SCENARIOS)}")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds to run of each scenario")
    parser.add_argument("--full", action="store_true", help="use the sizes of the tests with real processes")
    parser.add_argument("--trace", action="store_true", help="print the events and the members' logs")
    parser.add_argument("--mutants", action="store_true", help="find the first seed that catches each mutant")
    options = parser.parse_args()
    if unknown := set(options.scenarios) - SCENARIOS.keys():
        parser.error(f"unknown scenarios: {', '.join(sorted(unknown))}")
    if options.seeds < 1:
        parser.error("--seeds must be at least 1")
    if options.trace:
        logging.basicConfig(level=logging.INFO, stream=sys.stdout, format="          %(message)s")
    else:
        logging.disable()
    gc.set_threshold(50_000)
    seeds = range(options.first, options.first + options.seeds)
    names = options.scenarios or list(SCENARIOS)
    if options.mutants:
        passed = [report_mutant(name, seeds) for name, mutant in MUTANTS.items() if mutant.scenario in names]
    else:
        passed = [run_seeds(name, seeds, options.full, options.trace) for name in names]
    return 0 if all(passed) else 1


sys.exit(main())
