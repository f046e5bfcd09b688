"""This release's `coord once run` works against members of the earlier releases, taken from git."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path

import coord
from cli.harness import Process, environment, parsed, run, run_process
from cli.test_once_rules import by_command, check_agreement
from cli.test_once_schedules import DECADE, declare
from coord._backends.control.client import ControlClient, control_address
from support.ports import free_addresses
from support.waiting import MAX_WAIT


def test_the_command_follows_the_rules_of_the_library(release: Path, tmp_path: Path) -> None:
    address = next(free_addresses())
    with tempfile.TemporaryDirectory(prefix="coord-", dir="/tmp") as directory:
        at = ("-d", directory)
        member = Process(
            "node", *at, "--name", "a", "--bind", address, "--peers", f"a={address}", PYTHONPATH=str(release)
        )
        try:
            member.wait_for(" runs: ")
            with ControlClient(control_address(None, directory)) as control:
                assert "operations" not in control.call("status"), "the member does not run the older release"
            with coord.connect([address]) as client:
                check_agreement(client, by_command(at, tmp_path / "ran"))
                _, schedule = declare(client, "rare", DECADE)
                # The control socket of the first release cannot list values.
                way = ("--endpoints", address) if release.name == "c4cdd0d" else at
                assert [one["schedule"] for one in parsed("once", "ls", "rare", *way)] == [schedule]
            assert parsed("status", *at)["control"]["dropped"] == 0
        finally:
            member.end()


#: Increments a key, and runs its other arguments as a program while it has the directory open.
APPLICATION = """
import subprocess, sys, coord
with coord.open("web", data_dir=sys.argv[1], registry=None, timeout=60.0) as worker:
    worker.config["starts"] = worker.config.get("starts", 0) + 1
    subprocess.run(sys.argv[2:], check=True)
"""


def test_the_command_shares_a_directory_with_an_older_application(release: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="coord-", dir="/tmp") as directory:
        application = ["env", f"PYTHONPATH={release}", sys.executable, "-c", APPLICATION, directory]
        command = ["once", "run", "-d", directory, "report"]
        current = ["env", f"PYTHONPATH={environment()['PYTHONPATH']}", sys.executable, "-m", "coord.cli", *command]
        subprocess.run([*application, *current, "monday", "--", "true"], check=True, timeout=MAX_WAIT, cwd="/")
        assert run("get", "starts", "-d", directory).stdout == "1\n"
        # The application starts and stops during the job.
        done = run_process(*command, "tuesday", "--", *application, "true")
        assert done.returncode == 0, done.stderr
        # It could not start if the command had raised the protocol version.
        subprocess.run([*application, "true"], check=True, timeout=MAX_WAIT, cwd="/")
        assert run("get", "starts", "-d", directory).stdout == "3\n"
        assert run("once", "ls", "-d", directory).stdout.count(" done ") == 2


def test_an_older_doctor_can_read_the_options_of_this_release(release: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="coord-", dir="/tmp") as directory, coord.Node(data_dir=directory):
        done = run_process("doctor", "--seconds", "0.1", "-d", directory, PYTHONPATH=str(release))
    assert "Traceback" not in done.stderr and "is member 'node'" in done.stdout
