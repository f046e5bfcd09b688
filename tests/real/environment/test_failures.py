"""What the system refuses for a moment: a thread, a descriptor. Nothing stays broken, and nothing is left behind."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from support.checkout import search_path

HERE = Path(__file__).parent
#: One of so many places is tried; not always the same ones, as the places move with the code.
STEP = 1 if os.environ.get("COORD_PLACES") == "all" else 6


def output(script: str, *arguments: str) -> str:
    done = subprocess.run(
        [sys.executable, HERE / script, *arguments],
        env={**os.environ, "PYTHONPATH": search_path()},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, f"{done.returncode}: {done.stdout}{done.stderr[-3000:]}"
    return done.stdout


@pytest.mark.parametrize("kind", ["node", "open"])
def test_each_call_fails_once(tmp_path: Path, kind: str) -> None:
    said = json.loads(output("failures.py", kind, str(tmp_path), str(len(kind) % STEP), str(STEP)))
    assert said["places"] > 100 and said["wrong"] == []


@pytest.mark.parametrize("left", range(0, 16, 3))
def test_with_hardly_a_descriptor_left_a_start_says_so(left: int) -> None:
    """libzmq would abort the process."""
    assert output("descriptors.py", "start", str(left)) in ("started\n", "refused\n")


def test_binding_a_port_without_a_descriptor_left_is_an_error() -> None:
    """libzmq would abort the process while it looks up the network interfaces."""
    assert output("descriptors.py", "bind") == "refused\n"


def test_the_log_goes_on_without_a_descriptor_left() -> None:
    """It needs one now and then, for its next file and for snapshots."""
    assert output("descriptors.py", "write") == "written\n"


def test_a_worker_attaches_while_there_is_no_descriptor_left() -> None:
    """libzmq would abort the process that runs the member. The worker gets in once there are descriptors again."""
    assert output("descriptors.py", "attach") == "served\n"
