"""`last_success` knows the runs of 0.3.0 workers, which do not pass it on from record to record."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from datetime import datetime
from pathlib import Path
from subprocess import PIPE

import pytest

import coord
from cli.harness import environment
from coord._features.jobs.once import records
from coord._features.jobs.records import record_path
from support.releases import RELEASE_0_3
from support.waiting import MAX_WAIT, until

#: Runs the member, and declares the schedule after a line of input.
#: The timer's first run succeeds and prints its due time. The program ends after a later run has failed.
WORKER = """
import sys, threading, coord
dues, has_failed = [], threading.Event()
with coord.open(data_dir=sys.argv[1], registry=None, timeout=60.0) as here:
    print('open', flush=True)
    input()
    @here.schedule("report", 1)
    def report(due):
        if dues:
            has_failed.set()
            raise OSError
        dues.append(due)
    has_failed.wait()
print(dues[0].isoformat())
"""


@pytest.mark.parametrize("release", [RELEASE_0_3], indirect=True)
def test_a_success_of_an_older_worker_outlasts_its_record(release: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="coord-", dir="/tmp") as directory:
        here = coord.open(data_dir=directory, registry=None, serve=False, lazy=True)
        report = here.schedule("report", 1)(lambda fails=False: 1 / (not fails))
        command, variables = [sys.executable, "-c", WORKER, directory], environment(PYTHONPATH=str(release))
        with subprocess.Popen(command, env=variables, cwd="/", text=True, stdin=PIPE, stdout=PIPE) as older:
            try:
                assert older.stdout.readline() == "open\n"
                with here:
                    key = report.run().key
                    assert report.last_success() == datetime.fromisoformat(key)
                output, _ = older.communicate("\n", MAX_WAIT)
            finally:
                older.kill()
        succeeded = datetime.fromisoformat(output.strip())
        with here:
            assert report.last_success() == succeeded
            for record in records(here.config)[:-1]:
                del here.config[record_path("report", record.key)]
            assert [record.state for record in records(here.config)] == ["failed"]
            assert report.last_success() == succeeded
            with pytest.raises(ZeroDivisionError):
                until(lambda: report(True), "the next due time")
            assert report.last_success() == succeeded
