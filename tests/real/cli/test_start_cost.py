"""Most of a short command's time goes into imports, so a command must not load large parts that it does not use."""

import subprocess
import sys

import pytest

from support.waiting import MAX_WAIT

PROGRAM = """
import sys
from coord.cli.commands import build_parser
build_parser(sys.argv[1])
print(*sys.modules)
"""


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
    loaded = subprocess.check_output([sys.executable, "-c", PROGRAM, command], text=True, timeout=MAX_WAIT)
    assert unused not in loaded.split()
