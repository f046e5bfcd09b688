"""The ledger: the totals of the long runs that passed."""

import subprocess
from pathlib import Path

from simulated.simulation.run import Totals
from support.checkout import ROOT

LEDGER = Path(__file__).with_name("LEDGER.md")
_HEAD = """# Ledger of simulated runs

These are the totals of the long runs that passed on a clean checkout. To add a run, use
`python tests simulation --seed FIRST --count SEEDS --jobs 2 --ledger`.
Commit this file, and put the line that the command prints into the commit's body.
The file's history has the commit and the seeds of each run.

"""
_COLUMNS = (
    "seeds",
    "events",
    "simulated hours",
    "crashes",
    "partitions",
    "disk faults",
    "entries committed",
    "operations",
)
_DISKS = ("disk error", "full disk", "rot", "misdirected write", "wiped disk", "stall")


def _recorded() -> list[float]:
    last_row = LEDGER.read_text().splitlines()[-1]
    return [float(cell) for cell in last_row.strip("|").split("|")]


def add_run(first: int, totals: Totals) -> None:
    changed = subprocess.run(["git", "status", "--porcelain"], cwd=ROOT, capture_output=True, text=True, check=True)
    if changed.stdout.strip():
        raise SystemExit("the ledger was not updated, because the checkout has uncommitted changes")
    commit = subprocess.run(
        ["git", "rev-parse", "--short=10", "HEAD"], cwd=ROOT, capture_output=True, text=True, check=True
    ).stdout.strip()
    met = len(totals.probes) - len(totals.never_met())
    numbers = [
        totals.seeds,
        totals.events,
        round(totals.seconds / 3600, 2),
        totals.crashes,
        totals.faults.get("partition", 0),
        sum(totals.faults.get(kind, 0) for kind in _DISKS),
        totals.committed,
        totals.operations,
    ]
    sums = [f"{round(old + new, 2):.15g}" for old, new in zip(_recorded(), numbers, strict=True)]
    lines = [_COLUMNS, ["---"] * len(_COLUMNS), sums]
    LEDGER.write_text(_HEAD + "".join(f"| {' | '.join(line)} |\n" for line in lines))
    print(f"On {commit}, {totals.seeds} seeds from {first} passed, and met {met} of {len(totals.probes)} probes.")
