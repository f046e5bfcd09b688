"""Run coord as it is deployed, under faults: ``python tests deployed [--minutes N] [--seed N] [WORD ...]``.

The campaign runs three hosts with CURVE keys, forked workers, short sessions and frequent snapshots. It needs root,
iproute2 and `CONFIG_INET_DIAG_DESTROY`. The seed fixes the random choices, but not the timing, so a failed run keeps
its logs and histories.
"""

import argparse
import random
import sys
from functools import partial

from real.campaigns.command import Runner
from real.campaigns.deployed.campaign import run
from real.campaigns.deployed.injection import FAULTS
from support.namespaces import namespaces_allowed


def main() -> int:
    parser = argparse.ArgumentParser(prog="python tests deployed", description=__doc__)
    parser.add_argument("words", nargs="*", help="inject only faults with one of these words in their names")
    parser.add_argument("--minutes", type=float, default=5.0, help="how long to inject faults (default: 5)")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000), help="default: a random one")
    parser.add_argument("--keep", action="store_true", help="keep the logs and histories of a clean run too")
    options = parser.parse_args()
    faults = [fault for fault in FAULTS if not options.words or any(word in fault.name for word in options.words)]
    if not faults:
        parser.error(f"no fault matches. The faults are: {', '.join(fault.name for fault in FAULTS)}")
    if not namespaces_allowed():
        parser.error("cannot create network namespaces. Run as root, with iproute2 and util-linux installed.")
    runner, log = Runner("deployed", keep=options.keep), partial(print, flush=True)
    name = f"seed {options.seed}, {options.minutes:g} minutes"
    if summary := runner.attempt(
        name, partial(run, seed=options.seed, seconds=60 * options.minutes, faults=faults, log=log)
    ):
        print(f"{summary}\nclean: {name}")
    return runner.finish()


if __name__ == "__main__":
    sys.exit(main())
