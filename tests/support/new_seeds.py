"""Runs the simulations' commands with new seeds. The tests use fixed seeds, so they cannot find a new history."""

import argparse
import random
import subprocess
import sys

from support.checkout import TESTS

#: The arguments of `python tests`, and the usual value of the last one.
SIMULATIONS = {
    "simulation --seed {seed} --count": 200,
    "commits --first {seed} --seeds": 50,
    "paxos --first {seed} --seeds": 10_000,
    "paxos --three-phase --first {seed} --seeds": 10_000,
    "shards --first {seed} --seeds": 20,
    "elastic --first {seed} --seeds": 5,
    "postgres-simulation --seed {seed} --count": 200,
    "scheduling preference --seed {seed} --seconds": 120,
    "scheduling outages --seed {seed} --seconds": 120,
    "scheduling takeovers --seed {seed} --seconds": 120,
}


def main():
    parser = argparse.ArgumentParser(prog="python tests new-seeds", description=__doc__)
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the length of each run; default: 1")
    scale = parser.parse_args().scale
    seed = random.randrange(10**7, 10**9)
    failed = []
    for template, size in SIMULATIONS.items():
        arguments = f"{template.format(seed=seed)} {max(1, round(size * scale))}"
        print(f"+ python tests {arguments}", flush=True)
        if subprocess.run([sys.executable, TESTS, *arguments.split()], check=False).returncode:
            failed.append(f"FAILED: python tests {arguments}")
    print("\n".join(failed) or "All simulations passed.")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
