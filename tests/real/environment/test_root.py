"""Root uses a service's data directory, as `sudo manage.py` does. The service must still be able to start."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from cli.harness import output
from coord.system.ownership import keep_owner
from environment.other_users import STRANGER, as_stranger

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")

SERVICE = """
import sys, coord
with coord.open(data_dir=sys.argv[1], registry=None, timeout=60) as here:
    print(here.config.update("starts", lambda starts: starts + 1, default=0))
"""
OPTIONS = coord.Options(wal_segment_bytes=64 << 10, snapshot_entries=10, default_timeout=60.0)


@pytest.fixture
def home() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="coord") as path:
        os.chown(path, STRANGER, STRANGER)
        yield Path(path)


def files_of_root(directory: Path) -> list[str]:
    return [path.name for path in directory.rglob("*") if path.lstat().st_uid == 0]


def test_the_service_starts_during_and_after_a_command_of_root(home: Path) -> None:
    data = home / "absent" / "data"
    with coord.open(data_dir=data, mode="process", options=OPTIONS, registry=None) as here:
        output("lock", "run", "job", "-d", str(data), "--", sys.executable, "-c", "")
        assert as_stranger(SERVICE, data) == "1"
        # These exist only while the member runs, but stay behind if it is killed.
        running = [*data.glob("*.sock*"), *data.glob("alive-*")]
        assert {path.lstat().st_uid for path in running} == {STRANGER}
        for number in range(20):
            here.config["k"] = "x" * 10_000 + str(number)
    assert files_of_root(home) == []
    assert as_stranger(SERVICE, data) == "2"


def test_a_volume_that_belongs_to_root_keeps_the_owner_of_its_files(home: Path) -> None:
    os.chown(home, 0, STRANGER)
    home.chmod(0o770)
    assert as_stranger(SERVICE, home) == "1"
    with coord.Node(data_dir=home, options=OPTIONS, registry=None) as node:
        node.config["k"] = 1
    assert files_of_root(home) == []
    assert as_stranger(SERVICE, home) == "2"


def test_a_linked_file_keeps_its_owner(home: Path) -> None:
    target = home / "target"
    target.touch()
    (home / "symbolic").symlink_to(target)
    keep_owner(str(home / "symbolic"))
    os.link(target, home / "hard")
    keep_owner(str(home / "hard"))
    assert target.stat().st_uid == 0
