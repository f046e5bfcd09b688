"""Run the whole crash matrix, the drivers side by side: about a quarter of an hour. Or measure what a commit costs."""

from __future__ import annotations

import argparse
import logging
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from transactions.databases import DRIVERS, INITDB, MISSING
from transactions.figures import measure
from transactions.matrix import FAULTS, GRACE, STOPS, Lab, cells


def run(driver):
    found = {}
    with tempfile.TemporaryDirectory(prefix="coord-matrix-") as folder, Lab(driver, Path(folder)) as lab:
        for cell in cells(driver):
            found[cell] = lab.cell(*cell)
            print(driver, *cell, found[cell], sep="; ", file=sys.stderr)
    return found


def show(driver, found):
    print(f"\n| {driver}: outcome (told) | {' | '.join(FAULTS)} |\n|---{'|---' * len(FAULTS)}|")
    for stop in STOPS:
        row = ("{} ({})".format(*found[stop, fault]) if (stop, fault) in found else "" for fault in FAULTS)
        print(f"| {stop} | {' | '.join(row)} |")
    longest = max(took for _, _, took in found.values())
    print(f"{driver}: {len(found)} cells, none mixed; recovery took {longest:.1f} s at most")
    return longest <= GRACE + 10


parser = argparse.ArgumentParser(prog="python tests transactions", description=__doc__)
parser.add_argument("--driver", action="append", choices=DRIVERS)
parser.add_argument("--figures", action="store_true")
options = parser.parse_args()
drivers = options.driver or list(DRIVERS)
logging.disable()
if INITDB is None and drivers != ["sqlite"]:
    sys.exit(MISSING)
if options.figures:
    with tempfile.TemporaryDirectory(prefix="coord-figures-") as place:
        sys.exit(measure(Path(place)))
with ThreadPoolExecutor(len(drivers)) as pool:
    in_time = list(map(show, drivers, pool.map(run, drivers)))
sys.exit(not all(in_time))
