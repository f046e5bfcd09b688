"""Jobs of this release use the records that workers of the last release wrote, and work beside those workers."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

import coord
from cli.harness import environment
from coord._features.jobs.once import records
from support.waiting import MAX_WAIT

#: Calls the job for each key, and prints the outcomes. Keys that start with "order" are explicit.
WORKER = """
import sys, coord
options = coord.Options(max_keys=64)
with coord.open(data_dir=sys.argv[1], registry=None, options=options, timeout=60.0) as here:
    for key in sys.argv[2:]:
        job = here.once("report", key=key, on_busy="wait")(lambda: None)
        print(job.run(key=key if key.startswith("order") else None).outcome)
"""


@pytest.mark.parametrize("release", ["ec146c5"], indirect=True)
def test_only_superseded_periods_of_an_older_release_are_deleted(release: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="coord-", dir="/tmp") as directory:

        def older(*keys: str) -> list[str]:
            command, variables = [sys.executable, "-c", WORKER, directory, *keys], environment(PYTHONPATH=str(release))
            return subprocess.check_output(command, env=variables, cwd="/", text=True, timeout=MAX_WAIT).split()

        periods = [f"{number:02}" for number in range(61)]
        assert older("order 1", "order 2", *periods) == ["ran"] * 63
        with coord.open(data_dir=directory, registry=None, options=coord.Options(max_keys=64)) as here:

            def call(key: str) -> str:
                return here.once("report", key=key, on_busy="wait")(lambda: None).run().outcome

            assert [call("60"), call("61"), call("中" * 66)] == ["done", "ran", "ran"]
            kept = {record.key for record in records(here.config)}
            assert kept >= {"order 1", "order 2", "59", "60", "61"} and "00" not in kept
            assert older("order 1", "61", "62") == ["done", "done", "ran"]
            assert call("62") == "done"
