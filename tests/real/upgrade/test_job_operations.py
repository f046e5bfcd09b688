"""`coord job` beside a worker of 0.2.0, and that release's commands against a current member."""

import subprocess
import sys
import tempfile

import pytest

import coord
from cli.harness import environment, output, run, run_process
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until

pytestmark = pytest.mark.parametrize("release", ["ede198c5"], indirect=True)

#: Runs a job until it is cancelled, and then waits for the job's lock. Fails if it loses its other lock.
WORKER = """
import contextlib, sys, coord
with coord.connect([sys.argv[1]], options=coord.Options(session_ttl=6)) as here, here.lock("other"):
    with contextlib.suppress(coord.LockLost):
        here.once("report", key="k", on_busy="wait")(lambda hold: hold.lost.wait(60))()
    assert here.lock("once:report").acquire(timeout=3) is None
    assert here.lock("once:report").acquire(timeout=60)
"""


def test_an_older_worker_is_reported_and_keeps_its_session_when_cancelled(release):
    address = next(free_addresses())
    with (
        tempfile.TemporaryDirectory(prefix="coord-", dir="/tmp") as directory,
        coord.Node("a", bind=address, peers={"a": address}, data_dir=directory, registry=None) as node,
        subprocess.Popen(
            [sys.executable, "-c", WORKER, address], env=environment(PYTHONPATH=str(release)), cwd="/"
        ) as worker,
    ):
        until(lambda: node.config.keys("coord/once/"))
        assert "ignore the pause" in run("job", "pause", "report", "-d", directory).stderr
        output("job", "cancel", "report", "-d", directory)
        done = run_process("once", "run", "old", "k", "-d", directory, "--", "true", PYTHONPATH=str(release))
        assert done.returncode == 0 and node.config["coord/once/old/k"]["state"] == "done"
        assert worker.wait(MAX_WAIT) == 0
