"""Run campaigns, or those that have all WORDs in their names, and print the tables.

``python tests membership [--quick] [--times N] [WORD ...]``
"""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from campaigns.membership import midway, misuse, rolling
from campaigns.membership.campaign import HEAD, Row, run, table
from campaigns.membership.crowd import CROWDS
from campaigns.membership.crowd import HEAD as CROWD_HEAD
from campaigns.membership.crowd import run as run_crowd


def attempt(name: str, do: Callable[[Path], Any]) -> Any:
    """Run one; None if it failed, and then what it left is there to be looked at."""
    place = Path(tempfile.mkdtemp(prefix="coord-campaign-"))
    print(f"... {name}", flush=True)
    try:
        row = do(place)
    except Exception:
        traceback.print_exc()
        print(f"    failed; what it left is in {place}", flush=True)
        return None
    shutil.rmtree(place)
    if isinstance(row, Row):
        for title, cell in zip(HEAD[1:], row.cells()[1:], strict=True):
            print(f"    {title}: {cell}", flush=True)
    return row


def main() -> int:
    parser = argparse.ArgumentParser(prog="python tests membership", description=__doc__)
    parser.add_argument("words", nargs="*", help="only what has all of these in its name")
    parser.add_argument("--quick", action="store_true", help="only the short campaigns")
    parser.add_argument("--times", type=int, default=1, help="how often each")
    options = parser.parse_args()
    words, quick = options.words, options.quick

    def wanted(name: str, in_quick: bool) -> bool:
        return (in_quick or not quick) and all(word in name for word in words)

    chosen = [one for one in (*rolling.CAMPAIGNS, *midway.CAMPAIGNS) if wanted(one.name, one.quick)]
    rows = [attempt(one.name, partial(run, one)) for one in chosen for _ in range(options.times)]
    misused = [attempt(name, do) for name, do in misuse.ALL.items() if wanted(name, True)]
    crowds = [(one, attempt(one.name, partial(run_crowd, one))) for one in CROWDS if wanted(one.name, one.quick)]
    well = [row for row in rows if row is not None]
    if rows:
        print(table(HEAD, [row.cells() for row in well]))
    if misused:
        print(table(misuse.HEAD, [cells for case in misused if case is not None for cells in case]))
    for crowd, outcome in crowds:
        if outcome is not None:
            print(f"{crowd.name}:\n{table(CROWD_HEAD, outcome.rows)}\n" + "\n".join(outcome.notes))
    everything = [*rows, *misused, *(outcome for _, outcome in crowds)]
    failed = everything.count(None)
    print(f"{len(everything) - failed} of {len(everything)} went as demanded")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
