"""Run Patroni's acceptance tests against coord. Each feature gets its own directory and network namespace."""

import argparse
import json
import shutil
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import sandbox

LEFT_OUT = {"citus": "needs the extension", "bootstrap_labels": "needs Kubernetes"}
#: The suite starts every program with `python -m coverage run ... -p PROGRAM`. This stub skips the coverage
#: measurement.
NO_COVERAGE = """import os, sys
if "-p" in sys.argv:
    os.execv(sys.executable, [sys.executable, *sys.argv[sys.argv.index("-p") + 1 :]])
"""


def prepare(directory, given):
    shutil.copytree(given.checkout / "features", directory / "features")
    for file in [*given.checkout.glob("patroni*.py"), *given.checkout.glob("postgres*.yml")]:
        shutil.copy(file, directory)
    sandbox.add_patroni(directory, None if given.installed else given.checkout)
    shutil.copy(Path(__file__).with_name("controller.py"), directory)
    (directory / "coverage.py").write_text(NO_COVERAGE)
    with open(directory / "features/environment.py", "a") as hooks:
        hooks.write("\nimport controller\nCoord = controller.install(AbstractDcsController, PatroniController)\n")


def run(feature, given):
    """Print the feature's row of the table; returns whether all its scenarios passed."""
    if feature in LEFT_OUT:
        print(f"| {feature} | left out: {LEFT_OUT[feature]} | |", flush=True)
        return True
    directory, began = Path(tempfile.mkdtemp(prefix="patroni-")), time.monotonic()
    prepare(directory, given)
    behave = ["-m", "behave", "-f", "json", "-o", "result.json", "-f", "plain", f"features/{feature}.feature"]
    variables = {"DCS": given.store, **({"BUILD_NUMBER": "1"} if given.patient else {})}
    with open(directory / "behave.log", "w") as log:
        status = sandbox.run(behave, directory, timeout=1800, variables=variables, output=log)
    try:
        (result,) = json.loads((directory / "result.json").read_text())
        counts = Counter(each["status"] for each in result["elements"] if each["type"] == "scenario")
    except OSError, ValueError, KeyError:
        counts = Counter()
    passed = status == 0 and bool(counts)
    told = ", ".join(f"{count} {outcome}" for outcome, count in counts.items())
    if passed:
        shutil.rmtree(directory)
    else:
        told += f" FAILED: see {directory}/behave.log"
    print(f"| {feature} | {told} | {time.monotonic() - began:.0f} |", flush=True)
    return passed


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("checkout", type=Path, help="a Patroni source checkout (the PyPI package lacks features/)")
    parser.add_argument("features", nargs="*", help="features to run, such as basic_replication (default: all)")
    parser.add_argument("--installed", action="store_true", help="test the installed Patroni instead of the checkout")
    parser.add_argument("--jobs", type=int, default=2, help="number of features to run in parallel")
    parser.add_argument("--patient", action="store_true", help="use the suite's CI timeouts, which are 5 times longer")
    parser.add_argument(
        "--store",
        choices=["coord", "etcd3", "raft"],
        default="coord",
        help="the store to test. Use another store to check whether a failure is specific to coord",
    )
    given = parser.parse_intermixed_args()
    there = sorted(file.stem for file in given.checkout.glob("features/*.feature"))
    if not there or set(given.features) - set(there):
        parser.error(
            f"Cannot find the features in {given.checkout}/features. Available: {', '.join(there) or 'no features'}"
        )
    print("| feature | scenarios | seconds |\n|---|---|---:|", flush=True)
    with ThreadPoolExecutor(given.jobs) as pool:
        passed = list(pool.map(lambda feature: run(feature, given), given.features or there))
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
