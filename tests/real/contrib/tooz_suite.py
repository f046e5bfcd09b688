"""Runs the tests that tooz has for its drivers on a group of three members: `tox -e tooz`."""

import itertools
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import coord

sys.path.insert(0, str(Path(__file__).parents[2]))

from support.ports import free_addresses


def main(arguments: list[str]) -> int:
    peers = dict(zip("abc", itertools.islice(free_addresses(), 3), strict=True))
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="coord-"))
        for name, address in peers.items():
            data_dir = os.path.join(directory, name)
            stack.enter_context(coord.Node(name, bind=address, peers=peers, data_dir=data_dir, registry=None))
        settings = os.path.join(directory, "pytest.ini")
        Path(settings).write_text("[pytest]\n")
        hosts = [address.removeprefix("tcp://") for address in peers.values()]
        suites = ["tooz.tests.test_coordination", "tooz.tests.test_partitioner"]
        return subprocess.run(
            [
                sys.executable,
                "-m",
                "pytest",
                "-c",
                settings,
                "-rs",
                "-p",
                "no:cacheprovider",
                "--pyargs",
                *suites,
                *arguments,
            ],
            cwd=directory,
            env={**os.environ, "TOOZ_TEST_URL": f"coord://{hosts[0]}?hosts={hosts[1]},{hosts[2]}"},
            check=False,
        ).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
