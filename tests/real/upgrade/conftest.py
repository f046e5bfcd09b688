"""The earlier releases, taken from git."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from support.checkout import ROOT


@pytest.fixture(params=[pytest.param("c4cdd0d", marks=pytest.mark.slow), "ec146c5"])
def release(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a directory, named after the commit, that contains the package of an earlier release.

    Tests share the directory, so that each release is compiled only once. They must not change it.
    """
    directory = tmp_path_factory.getbasetemp() / request.param
    if not directory.exists():
        archive = subprocess.run(
            ["git", "archive", request.param, "coord", "transports", "metrics"], cwd=ROOT, capture_output=True
        )
        if archive.returncode:
            pytest.skip(f"this checkout lacks the commit {request.param}")
        directory.mkdir()
        subprocess.run(["tar", "x"], input=archive.stdout, cwd=directory, check=True)
    return directory
