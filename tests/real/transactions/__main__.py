"""Run the crash matrix, or measure commits. The matrix logs each cell to stderr and prints a summary to stdout."""

import argparse
import logging
import sys
import tempfile
from pathlib import Path

from real.transactions.full_matrix import run_matrix
from real.transactions.latency import compare
from real.transactions.matrix import SETUPS
from real.transactions.measurements import measure
from support.databases import DRIVERS, INITDB, MISSING
from support.pgbouncer import PGBOUNCER, PGBOUNCER_MISSING

FAULTS = list(dict.fromkeys(fault for faults in SETUPS.values() for fault in faults))

parser = argparse.ArgumentParser(prog="python tests transactions", description=__doc__)
parser.add_argument("--driver", action="append", choices=DRIVERS)
parser.add_argument("--setup", action="append", choices=SETUPS)
parser.add_argument("--fault", action="append", choices=FAULTS)
parser.add_argument("--jobs", type=int, default=12, help="harnesses that run at once; 12 suits 2 cores")
parser.add_argument("--figures", action="store_true", help="measure a commit beside its parts")
parser.add_argument("--against", metavar="REVISION", help="compare the latency of commits with a git revision")
parser.add_argument("--pairs", type=int, default=10, help="pairs of fresh processes for --against; 10")
options = parser.parse_args()
if options.jobs < 1 or options.pairs < 2:
    parser.error("--jobs must be at least 1, and --pairs at least 2")
drivers, setups = options.driver or list(DRIVERS), options.setup or list(SETUPS)
logging.disable()
if INITDB is None and drivers != ["sqlite"]:
    sys.exit(MISSING)
if options.figures:
    with tempfile.TemporaryDirectory(prefix="coord-figures-") as place:
        measure(Path(place))
elif options.against:
    compare(options.against, options.pairs)
elif PGBOUNCER is None and drivers != ["sqlite"] and any("PgBouncer" in setup for setup in setups):
    sys.exit(PGBOUNCER_MISSING)
else:
    sys.exit(not run_matrix(drivers, setups, options.fault, options.jobs))
