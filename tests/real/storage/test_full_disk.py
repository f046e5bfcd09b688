"""An application takes locks, and restarts, on a real file system that another file has filled."""

import json
import os
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from real.campaigns.faults.disk import SmallDisk, why_no_small_disk
from support.waiting import MAX_WAIT, until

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
#: Writes as often as each line of its input says, and then prints whether it is ready.
WRITER = """
import sys
import coord

with coord.from_env(data_dir=sys.argv[1], registry=None) as here:
    for line in sys.stdin:
        for number in range(int(line)):
            here.config.put("last", f"{number:010000}", timeout=60)
        print(here.health().why_not_ready() or "ready", flush=True)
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


def test_the_status_lists_the_full_disk_until_space_returns(tmp_path: Path) -> None:
    if reason := why_no_small_disk():
        pytest.skip(reason)
    directory = f"{tmp_path}/disk/data"
    environment = {**os.environ, "COORD_SINGLE_MACHINE": "1", "COORD_DATA_DIR": directory}
    with (
        closing(SmallDisk(tmp_path / "disk", "16m")) as disk,
        subprocess.Popen(
            [*disk.prefix, sys.executable, "-c", WRITER, directory],
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as writer,
    ):

        def write(times: int) -> str:
            assert writer.stdin is not None
            assert writer.stdout is not None
            print(times, file=writer.stdin, flush=True)
            return writer.stdout.readline()

        def disk_problems() -> list[str]:
            command = [*disk.prefix, sys.executable, "-m", "coord", "status", "-o", "json"]
            problems = json.loads(subprocess.check_output(command, env=environment, timeout=MAX_WAIT))["problems"]
            return [problem["text"] for problem in problems if problem["kind"] == "disk"]

        write(1)
        assert not disk_problems()
        disk.fill()
        write(200)
        until(lambda: "still stores writes" in "".join(disk_problems()), "the full disk is listed")
        until(lambda: write(0) == "ready\n", "the member is ready")
        disk.empty()
        until(lambda: not disk_problems(), "the idle member notices the free space")
