"""A process that restarts under its old pid, and a process that keeps running after it has released the directory.

Sessions outlast the tests, so no lock is released by expiry.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import coord
from real.opening.fixtures import SMALL, Opener
from support.checkout import search_path

HOLDER = """
import os, sys, coord
path, lives = sys.argv[1], int(sys.argv[2])
options = coord.Options(wal_segment_bytes=64 << 10, session_ttl=300, default_timeout=60)
here = coord.open("a", data_dir=path, registry=None, options=options)
print(bool(here.lock("job").acquire(timeout=60)), flush=True)
if lives > 1:
    os.execv(sys.executable, [sys.executable, "-c", sys.orig_argv[2], path, str(lives - 1)])
sys.stdin.read()
"""


def run(path: Path, starts: int, *before: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [*before, sys.executable, "-c", HOLDER, str(path), str(starts)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": search_path()},
        text=True,
    )


def read_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline()


@pytest.mark.parametrize("alone", [True, False], ids=["which runs the member", "which is attached"])
def test_a_process_gets_its_lock_back_after_exec(directory: Path, opened: Opener, alone: bool) -> None:
    if not alone:
        opened("a")
    process = run(directory / "data", 3)
    assert [read_line(process) for _ in range(3)] == ["True\n"] * 3
    process.communicate()


def test_a_process_gets_its_lock_back_after_a_container_restart(directory: Path) -> None:
    container = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc")
    if subprocess.run([*container, "true"], capture_output=True, check=False).returncode:
        pytest.skip("platform: only root can make a container here")
    for _ in range(2):
        process = run(directory / "data", 1, *container)
        assert read_line(process) == "True\n"
        process.kill()
        process.communicate()


GIVES_AWAY = """
import sys, threading, coord
node = coord.Node("a", data_dir=sys.argv[1], registry=None).start()
boss, works = node.election("boss", stop_timeout=0.1), threading.Event()
@boss.on_elected
def work(leadership):
    works.set()
    threading.Event().wait()
boss.volunteer()
works.wait()
node.stop(1)
print("gave it away", flush=True)
sys.stdin.read()
"""


def test_a_running_leader_hook_keeps_its_lock_after_stop(directory: Path) -> None:
    """The process has released the directory, so the directory lock does not prove that it has exited."""
    process = subprocess.Popen(
        [sys.executable, "-c", GIVES_AWAY, str(directory / "data")],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        env={**os.environ, "PYTHONPATH": search_path()},
        text=True,
    )
    assert read_line(process) == "gave it away\n"
    node = coord.Node("a", data_dir=directory / "data", registry=None, options=SMALL)
    with node, pytest.raises(coord.LockTimeout), node.election("boss").lead(timeout=0.5):
        pytest.fail("there are two leaders")
    process.communicate()
