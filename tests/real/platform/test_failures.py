"""Transient failures of system calls, such as a lack of threads or file descriptors: coord recovers, without leaks.

`COORD_PLACES=all` fails every system call site, instead of a sample.
"""

import json
import os
from pathlib import Path

import pytest

from support.fork_server import run_forked
from support.waiting import LONG_WAIT

HERE = Path(__file__).parent
EXHAUSTIVE = os.environ.get("COORD_PLACES") == "all"


def output(script: str, *arguments: str) -> str:
    done = run_forked(HERE / script, *arguments, timeout=3600 if EXHAUSTIVE else 2 * LONG_WAIT)
    assert done.returncode == 0, f"{done.returncode}: {done.stdout}{done.stderr[-3000:]}"
    return done.stdout


@pytest.mark.parametrize(
    ("kind", "step"), [("open", 24), *(pytest.param(kind, 6, marks=pytest.mark.slow) for kind in ("node", "open"))]
)
def test_each_call_fails_once(tmp_path: Path, kind: str, step: int) -> None:
    """One in `step` call sites fails. The selection shifts as the code changes."""
    step = 1 if EXHAUSTIVE else step
    result = json.loads(output("failures.py", kind, str(tmp_path), str(len(kind) % step), str(step)))
    assert result["places"] > 100 and result["wrong"] == []


@pytest.mark.parametrize("left", range(0, 16, 3))
def test_a_start_with_few_descriptors_left_succeeds_or_raises(left: int) -> None:
    """libzmq would abort the process."""
    assert output("descriptors.py", "start", str(left)) in ("started\n", "refused\n")


def test_binding_a_port_without_a_descriptor_left_is_an_error() -> None:
    """libzmq would abort the process while it looks up the network interfaces."""
    assert output("descriptors.py", "bind") == "refused\n"


def test_writes_continue_without_a_descriptor_left() -> None:
    """The member needs a file descriptor for each new log segment and snapshot."""
    assert output("descriptors.py", "write") == "written\n"


def test_a_worker_attaches_while_there_is_no_descriptor_left() -> None:
    """libzmq would abort the process that runs the member. The worker attaches once descriptors are free again."""
    assert output("descriptors.py", "attach") == "served\n"
