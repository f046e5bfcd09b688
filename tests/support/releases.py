"""Earlier releases, taken from git."""

import subprocess
from pathlib import Path

import pytest

from support.checkout import ROOT

RELEASE_0_12 = "ab07858d"
#: The release before the changelog's first section, to which users must be able to roll back.
PREVIOUS = RELEASE_0_12
#: The newest protocol version of each release.
RELEASES = {RELEASE_0_12: 6, "247e0f3e": 6}


def files_of(commit: str, directory: str) -> set[str]:
    """Return the names of the files in a directory of an earlier release, or none if the checkout lacks the commit."""
    command = ["git", "ls-tree", "--name-only", f"{commit}:{directory}"]
    return set(subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout.splitlines())


def unpack(commit: str, parent: Path) -> Path:
    """Return a directory in `parent`, named after the commit, that contains the package of an earlier release.

    Tests share the directory, so that each release is compiled only once. They must not change it.
    """
    directory = parent / commit
    if not directory.exists():
        command = ["git", "archive", commit, "coord", "transports", "metrics"]
        archive = subprocess.run(command, cwd=ROOT, capture_output=True)
        if archive.returncode:
            pytest.skip(f"this checkout lacks the commit {commit}")
        directory.mkdir()
        subprocess.run(["tar", "x"], input=archive.stdout, cwd=directory, check=True)
    return directory
