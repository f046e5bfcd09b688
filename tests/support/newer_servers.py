"""Runs the tests of the etcd backend and of the alerts on the etcd and Prometheus of a newer Debian suite.

CI has only the servers of Debian's stable suite. This command needs apt, but not root: it unpacks the packages into a
temporary directory, and neither installs them nor changes apt's settings.
"""

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from support.checkout import ROOT
from support.full_suite import PYTEST

PACKAGES = ("etcd-server", "etcd-client", "prometheus", "promtool")
#: The arguments of pytest for each run.
RUNS = (
    ["tests/real/etcd"],
    ["tests/real/conformance", "-m", "", "-k", "etcd"],
    ["tests/real/metrics", "-k", "alert or dashboard or grafana or group_id or scrape_settings"],
)


def unpack(suite: str, directory: Path) -> Path:
    """Download the servers from the machine's Debian mirror, and return the directory of their programs."""
    listing = ["apt-get", "indextargets", "--no-release-info", "--format", "$(REPO_URI)"]
    mirror = next(uri for uri in subprocess.check_output(listing, text=True).split() if "security" not in uri)
    (directory / "sources.list").write_text(f"deb {mirror} {suite} main\n")
    private = {"Etc::SourceParts": "parts", "State::Lists": "lists", "Cache": "cache"}
    for name in private.values():
        (directory / name).mkdir()
    private["Etc::SourceList"] = "sources.list"
    apt = ["apt-get", "-qq", *(f"-oDir::{key}={directory / name}" for key, name in private.items())]
    subprocess.run([*apt, "update", "--error-on=any"], check=True)
    subprocess.run([*apt, "download", *PACKAGES], cwd=directory, check=True)
    for package in directory.glob("*.deb"):
        subprocess.run(["dpkg-deb", "--extract", package, directory], check=True)
    return directory / "usr" / "bin"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python tests newer-servers", description=__doc__)
    parser.add_argument("--suite", default="testing", help="the Debian suite; default: %(default)s")
    suite = parser.parse_args().suite
    with tempfile.TemporaryDirectory(prefix="coord-newer-servers-") as directory:
        programs = unpack(suite, Path(directory))
        # By their paths, so that a missing program is an error, and the tests never fall back to the installed one.
        for name in ("etcd", "prometheus", "promtool"):
            subprocess.run([programs / name, "--version"], check=True)
        env = {**os.environ, "PATH": f"{programs}{os.pathsep}{os.environ['PATH']}", "COORD_REQUIRE_ALL": "1"}
        command = [*PYTEST.split(), "-n", "auto"]
        return max([subprocess.run([*command, *run], cwd=ROOT, env=env, check=False).returncode != 0 for run in RUNS])


if __name__ == "__main__":
    sys.exit(main())
