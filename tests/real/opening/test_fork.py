"""Processes that fork while their member runs: the child hears of it, or attaches; the parent goes on as before."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from opening.forking import WAYS, expected
from support.checkout import search_path

#: More of them find what is rare.
ROUNDS = int(os.environ.get("COORD_FORKS", "3"))


def run(program: str, *arguments: str) -> str:
    done = subprocess.run(
        [sys.executable, *program.split(), *arguments],
        capture_output=True,
        text=True,
        env={**os.environ, "PYTHONPATH": search_path()},
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("way", WAYS)
def test_what_a_child_finds(tmp_path: Path, way: str) -> None:
    forked = way in ("os.fork", "fork")
    # Who inherits nothing finds the same each time.
    rounds = ROUNDS if forked else 1
    told = json.loads(run("-m opening.forking", str(tmp_path / "d"), way, str(rounds)))
    each = expected(forked)
    assert told == {"found": [each] * rounds, "counts": [rounds * (what == "attached") for what in each]}


def test_all_that_was_made_before_the_fork_is_good_in_the_child(tmp_path: Path) -> None:
    assert run("-m opening.inheriting", str(tmp_path / "d")).splitlines() == [
        "config: 1",
        "lock of the parent: None",
        "lock once it is free: True",
        "8 threads at once: [1, 1, 1, 1, 1, 1, 1, 1]",
        "grandchild: 1",
        "grandchild's job: done",
        "leader while the parent lives: parent",
        "leader after the parent: child",
    ]
