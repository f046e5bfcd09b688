"""Runs many cells of the crash matrix in concurrent harnesses, and prints a summary."""

import math
import multiprocessing
import sys
import time
import traceback
from collections import Counter, defaultdict
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

from real.transactions.matrix import GRACE, SETUPS, Harness, cells

#: Fewer would spend more CPU time on starting servers. More would leave one long batch at the end.
BATCH_CELLS = 35
RECOVERY_SECONDS_MAX = GRACE + 10


def run_matrix(drivers, setups, faults, jobs):
    """Run the selected cells, and return whether all passed. If `faults` is None, every fault is selected."""
    started, batches = time.monotonic(), []
    for setup in setups:
        for driver in drivers:
            chosen = [(stop, fault) for stop, fault in cells(driver, setup) if faults is None or fault in faults]
            count = math.ceil(len(chosen) / BATCH_CELLS)
            batches += [(driver, setup, chosen[start::count]) for start in range(count)]
    if not batches:
        sys.exit("No cell has this combination of driver, setup and fault.")
    results = {}
    with ProcessPoolExecutor(jobs, multiprocessing.get_context("fork")) as pool:
        for found in pool.map(_run_batch, batches):
            results |= found
    _print_table(drivers, results)
    failures = {cell: problem for cell, result in results.items() if (problem := _problem(result))}
    for cell, problem in failures.items():
        print("FAILED", *cell, problem, sep="; ")
    finished = [result for result in results.values() if not isinstance(result, str)]
    print(
        f"{len(results)} cells in {time.monotonic() - started:.0f} s: {len(failures)} failed, "
        f"{sum(result.outcome == 'mixed' for result in finished)} mixed. "
        f"Recovery took at most {max((result.seconds for result in finished), default=0):.1f} s."
    )
    return not failures


def _run_batch(batch):
    """Return the result of each cell, or the text of its error. After an error, a new harness runs the rest."""
    (driver, setup, pending), results = batch, {}
    while pending:
        with TemporaryDirectory(prefix="coord-matrix-") as path, Harness(driver, setup, Path(path)) as harness:
            result = None
            while pending and not isinstance(result, str):
                stop, fault = pending.pop(0)
                results[setup, fault, driver, stop] = result = _run_cell(harness, stop, fault)
                print("; ".join([setup, fault, driver, stop, str(result)]), file=sys.stderr)
    return results


def _run_cell(harness, stop, fault):
    try:
        return harness.run(stop, fault)
    except Exception as error:
        logs = [process.tail() for process in (harness.worker, *harness.group.members.values())]
        print(*logs, traceback.format_exc(), sep="\n", file=sys.stderr)
        return repr(error)


def _problem(result):
    if isinstance(result, str):
        return result
    return result.violation or (
        f"recovery took {result.seconds:.1f} s" if result.seconds > RECOVERY_SECONDS_MAX else ""
    )


def _print_table(drivers, results):
    rows = defaultdict(lambda: defaultdict(Counter))
    for (setup, fault, driver, _), result in results.items():
        rows[setup, fault][driver]["failed" if _problem(result) else result.outcome] += 1
    print(f"Stops that ended committed / aborted:\n\n| setup | fault | {' | '.join(drivers)} |")
    print("|---|---" + "|--:" * len(drivers) + "|")
    for setup, faults in SETUPS.items():
        for fault in faults:
            if row := rows.get((setup, fault)):
                print(f"| {setup} | {fault} | {' | '.join(_format(row[driver]) for driver in drivers)} |")
    print()


def _format(counts):
    failed = f", {counts['failed']} FAILED" if counts["failed"] else ""
    return f"{counts['committed']} / {counts['aborted']}{failed}" if counts else ""
