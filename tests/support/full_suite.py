"""Runs all tests, including the slow ones, or only the named parts. Every test belongs to exactly one part."""

import argparse
import subprocess
import sys
import time

from support.checkout import ROOT

#: Raise one of these numbers when such a part approaches 30 minutes.
SLOW_PARTS = 3
FAMILY_PARTS = 2
FAMILIES = "tests/real/promises/test_families.py"
#: Not "python -m pytest", which would import ./coord instead of the wheel under test. tox.ini explains the plugins.
PYTEST = "pytest --disable-plugin-autoload -p xdist -p hypothesispytest -p coord.testing.plugin -rfEs --durations=30"
#: The arguments of pytest for each part.
PARTS = {
    "default": ["-n", "auto", "-m", "not slow and not alone", "tests"],
    "campaigns": ["-m", "alone", "tests/real/campaigns"],
    "tables": ["-n", "3", "-m", "alone", "--ignore=tests/real/campaigns", f"--ignore={FAMILIES}", "tests/real"],
    **{
        f"families{number}": ["-n", "3", "-m", "alone", f"--share={number}/{FAMILY_PARTS}", FAMILIES]
        for number in range(1, FAMILY_PARTS + 1)
    },
    **{
        f"slow{number}": ["-n", "auto", "-m", "slow and not alone", f"--share={number}/{SLOW_PARTS}", "tests"]
        for number in range(1, SLOW_PARTS + 1)
    },
}


def main():
    parser = argparse.ArgumentParser(prog="tox -e full --", description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(PARTS)}; default: all")
    names = parser.parse_args().parts or list(PARTS)
    if unknown := [name for name in names if name not in PARTS]:
        parser.error(f"there is no part {unknown[0]!r}. Choose from {', '.join(PARTS)}.")
    results = []
    failed = False
    for name in names:
        print(f"+ part {name}", flush=True)
        started = time.monotonic()
        code = subprocess.run([*PYTEST.split(), *PARTS[name]], cwd=ROOT, check=False).returncode
        failed = failed or code != 0
        results.append(f"{name}: {'FAILED' if code else 'passed'} after {(time.monotonic() - started) / 60:.0f} min")
    print("\n".join(results))
    return failed


if __name__ == "__main__":
    sys.exit(main())
