"""A cleanup deletes the files of a running member. It says so, and the advised backup rescues the data."""

import json
import logging
from pathlib import Path

import pytest

from coord._coordinator.coordinator import backend_of
from real.opening.fixtures import Opener
from support.command_line import run
from support.waiting import until


def test_a_backup_rescues_the_data_of_a_member_without_files(
    directory: Path, opened: Opener, caplog: pytest.LogCaptureFixture
) -> None:
    data = directory / "data"
    backup = str(directory / "backup")
    here = opened(mode="thread")
    here.config["before"] = 1
    for path in [*data.glob("wal-*"), data / "identity"]:
        path.unlink()

    def disk_problems() -> list[dict[str, str]]:
        problems = json.loads(run("status", "-d", str(data), "-o", "json").stdout)["problems"]
        return [one for one in problems if one["kind"] == "disk" and "identity, wal-" in one["text"]]

    [problem] = until(disk_problems, "the problem is listed")
    assert problem["remedy"].startswith("Take a backup now")
    assert "COORD_JOIN" not in problem["remedy"]
    assert "incomplete" in backend_of(here)._host.member.obstacle_to_move()
    here.config["after"] = 2
    assert run("snapshot", "save", backup, "-d", str(data)).returncode == 0
    here.stop()
    [error] = [record for record in caplog.records if record.levelno >= logging.ERROR]
    assert "Take a backup now" in error.getMessage()

    data.rename(directory / "old")
    assert run("snapshot", "restore", backup, "-d", str(data)).returncode == 0
    assert dict(opened().config) == {"before": 1, "after": 2}
