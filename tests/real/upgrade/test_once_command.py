"""This release's `coord once run` works against members of the earlier releases, taken from git."""

from __future__ import annotations

import subprocess
import tempfile
from pathlib import Path

import pytest

import coord
from checkout import ROOT
from cli.lab import Process, parsed
from cli.test_once_rules import by_command, check_agreement
from coord.control.client import ControlClient, control_address
from ports import free_addresses


@pytest.mark.parametrize("release", ["c4cdd0d", "ec146c5"])
def test_the_command_follows_the_rules_of_the_library(release: str, tmp_path: Path) -> None:
    archive = subprocess.run(
        ["git", "archive", release, "coord", "transports", "metrics"], cwd=ROOT, capture_output=True
    )
    if archive.returncode:
        pytest.skip(f"this checkout lacks the commit {release}")
    subprocess.run(["tar", "x"], input=archive.stdout, cwd=tmp_path, check=True)
    address = next(free_addresses())
    with tempfile.TemporaryDirectory(prefix="coord-", dir="/tmp") as directory:
        at = ("-d", directory)
        member = Process(
            "node", *at, "--name", "a", "--bind", address, "--peers", f"a={address}", PYTHONPATH=str(tmp_path)
        )
        try:
            member.wait_for(" runs: ")
            with ControlClient(control_address(None, directory)) as control:
                assert "operations" not in control.call("status"), "the member does not run the older release"
            with coord.connect([address]) as client:
                check_agreement(client, by_command(at, tmp_path / "ran"))
            assert parsed("status", *at)["control"]["dropped"] == 0
        finally:
            member.end()
