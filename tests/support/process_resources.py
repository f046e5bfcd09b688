"""Lists the threads and open files of this process, and runs a script in another process."""

import os
import subprocess
import sys
import threading

import pytest


def open_files() -> int:
    return len(os.listdir("/proc/self/fd"))


def coord_threads() -> list[str]:
    return [thread.name for thread in threading.enumerate() if thread.name.startswith("coord")]


def run(script: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
    return subprocess.run(
        [sys.executable, "-c", script, *arguments], capture_output=True, text=True, timeout=60, env=environment
    )


needs_proc = pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs /proc")
