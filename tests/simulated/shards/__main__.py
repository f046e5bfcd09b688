"""Run shards in virtual time under random kills, pauses and partitions of workers and members."""

import argparse
import gc
import logging
import statistics
import sys
import time

from simulated.shards.faults import run_seed


def main() -> int:
    parser = argparse.ArgumentParser(prog="python tests shards", description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds to run")
    parser.add_argument("--trace", action="store_true", help="print the events and the logs")
    options = parser.parse_args()
    if options.seeds < 1:
        parser.error("--seeds must be at least 1")
    if options.trace:
        logging.basicConfig(level=logging.INFO, stream=sys.stdout, format="          %(message)s")
    else:
        logging.disable()
    gc.set_threshold(50_000)
    recoveries, failed, started_at = [], [], time.process_time()
    for seed in range(options.first, options.first + options.seeds):
        try:
            recoveries.append(run_seed(seed, print if options.trace else None))
        except Exception as error:
            if options.trace:
                raise
            failed.append(seed)
            print(f"python tests shards --first {seed} --seeds 1 --trace\n{type(error).__name__}: {error}", flush=True)
    cost = (time.process_time() - started_at) / options.seeds
    outcome = f"{len(failed)} FAILED {failed[:20]}" if failed else "none failed"
    print(f"{options.seeds} seeds, {outcome}; {cost:.3f} CPU seconds per seed")
    if recoveries:
        median, longest = statistics.median(recoveries), max(recoveries)
        print(f"from the last fault until all items had owners: median {median:.1f} s, longest {longest:.1f} s")
    return 1 if failed else 0


sys.exit(main())
