"""Most of a short command's time goes into imports, so a command must not load large parts that it does not use."""

import subprocess
import sys

import pytest

from support.waiting import MAX_WAIT


@pytest.mark.parametrize(
    ("command", "unused"),
    [
        ("get", "coord._client.loop"),
        ("export", "coord._client.loop"),
        ("register", "coord._client.loop"),
        ("once", "coord._member.replica"),
    ],
)
def test_a_command_does_not_import(command, unused):
    arguments = [sys.executable, "-X", "importtime", "-m", "coord", command, "--help"]
    loaded = subprocess.run(arguments, capture_output=True, text=True, check=True, timeout=MAX_WAIT).stderr.split()
    assert "coord.cli.commands" in loaded and unused not in loaded
