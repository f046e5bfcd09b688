"""An application takes locks, and restarts, on a real file system that another file has filled."""

import os
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from real.campaigns.faults.disk import SmallDisk, why_no_small_disk
from support.waiting import MAX_WAIT

APPLICATION = """
import os, signal, sys
import coord

directory, rounds, ending = sys.argv[1:]
with coord.from_env(data_dir=directory, registry=None) as here:
    for number in range(int(rounds)):
        with here.lock("upload", timeout=60):
            here.config["last"] = f"{number:010000}"
    here.config["starts"] = starts = here.config.get("starts", 0, linearizable=True) + 1
    print(starts, flush=True)
    if ending == "kill":
        os.kill(os.getpid(), signal.SIGKILL)
"""


def test_an_application_takes_locks_and_restarts(tmp_path: Path) -> None:
    if reason := why_no_small_disk():
        pytest.skip(reason)
    environment = {**os.environ, "COORD_SINGLE_MACHINE": "1"}
    with closing(SmallDisk(tmp_path / "disk", "4m")) as disk:
        # The log of 300 rounds is larger than the whole data directory.
        for starts, (rounds, ending) in enumerate([(0, "stop"), (300, "kill"), (40, "stop"), (40, "stop")], 1):
            command = [*disk.prefix, sys.executable, "-c", APPLICATION, f"{tmp_path}/disk/data", str(rounds), ending]
            done = subprocess.run(
                command, env=environment, capture_output=True, text=True, timeout=MAX_WAIT, check=False
            )
            assert (done.stdout, done.returncode) == (f"{starts}\n", -signal.SIGKILL * (ending == "kill")), done.stderr
            if starts == 1:
                disk.fill()
