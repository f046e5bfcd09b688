"""Simulates macOS on Linux, by removing the system calls that macOS lacks and adding F_FULLFSYNC."""

import fcntl
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from coord._consensus.storage.files import OsFiles
from support.checkout import search_path


def run(script: str, *arguments: str, before: tuple[str, ...] = ()) -> str:
    done = subprocess.run(
        [*before, sys.executable, "-c", script, *arguments],
        env={**os.environ, "PYTHONPATH": search_path()},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_clock_includes_sleep() -> None:
    """On macOS, `time.monotonic` stops during sleep, and there is no CLOCK_BOOTTIME."""
    script = "import time; del time.CLOCK_BOOTTIME; time.monotonic = None; from coord._platform.clock import clock; "
    assert run(script + "print(abs(clock() - time.clock_gettime(time.CLOCK_MONOTONIC)) < 60)") == "True\n"


def test_files_and_directories_use_f_fullfsync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced = []
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)

    def call(descriptor: int, number: int) -> None:
        synced.append((os.readlink(f"/proc/self/fd/{descriptor}"), number))

    monkeypatch.setattr(fcntl, "fcntl", call)
    files = OsFiles()
    handle = files.create(str(tmp_path / "x"), 10)
    files.sync(handle)
    files.close(handle)
    files.sync_directory(str(tmp_path))
    assert synced == [(str(tmp_path / "x"), 51), (str(tmp_path), 51)]


FILLS_UP = """
import os, sys, coord
del os.posix_fallocate
path = sys.argv[1]
with coord.Node(data_dir=f"{path}/d", registry=None, options=coord.Options(wal_segment_bytes=65536)) as node:
    with open(f"{path}/other", "wb", buffering=0) as other:
        try:
            while other.write(bytes(4096)) == 4096:
                pass
        except OSError:
            pass
    written, waits = 0, False
    while not waits:
        try:
            node.config.put(f"k{written}", "x" * 2000, timeout=1)
            written += 1
        except (coord.Unavailable, coord.OutcomeUnknown):
            waits = True
    os.unlink(f"{path}/other")
    node.config.put("after", written, timeout=60)
    print("goes on")
"""


def test_a_full_disk_is_survived_without_preallocation(tmp_path: Path) -> None:
    """Some Linux file systems cannot preallocate either."""
    container = ("unshare", "--mount", "sh", "-c", 'mount -t tmpfs -o size=2m tmpfs "$0" && exec "$@"', str(tmp_path))
    if os.geteuid() != 0 or shutil.which("unshare") is None:
        pytest.skip("platform: mounting takes root and unshare")
    if subprocess.run([*container, "true"], capture_output=True, check=False).returncode:
        pytest.skip("platform: mounting is not allowed here")
    assert run(FILLS_UP, str(tmp_path), before=container) == "goes on\n"
