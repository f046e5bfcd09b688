"""Every registration continues in a forked child or ends with an error, and the child keeps no file descriptor."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator

import pytest

from real.opening.fork_scenarios import SCENARIOS
from support.checkout import search_path


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], None]]:
    """Return a function that runs one scenario. They share a program, because starting it takes most of the time."""
    errors = tmp_path_factory.mktemp("forks") / "stderr"
    command, env = [sys.executable, "-m", "real.opening.fork_scenarios"], {**os.environ, "PYTHONPATH": search_path()}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with errors.open("a") as stderr, subprocess.Popen(command, env=env, text=True, stderr=stderr, **pipes) as program:

        def run_one(name: str) -> None:
            stderr.truncate(0)
            print(name, file=program.stdin, flush=True)
            assert program.stdout.readline() == "passed\n", errors.read_text()

        yield run_one


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_scenario(run: Callable[[str], None], scenario: str) -> None:
    run(scenario)
