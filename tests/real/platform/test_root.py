"""Root uses a service's data directory, as `sudo manage.py` does. The service must still be able to start."""

import os
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from coord._host.ownership import keep_owner
from real.platform.other_users import OTHER_UID, as_other_user
from support.command_line import output

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="platform: needs root")

SERVICE = """
import sys, coord
with coord.open(data_dir=sys.argv[1], registry=None, timeout=60) as here:
    print(here.config.update("starts", lambda starts: starts + 1, default=0))
"""
OPTIONS = coord.Options(wal_segment_bytes=64 << 10, snapshot_entries=10, default_timeout=60.0)


@pytest.fixture
def directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="coord") as path:
        os.chown(path, OTHER_UID, OTHER_UID)
        yield Path(path)


def files_of_root(directory: Path) -> list[str]:
    return [path.name for path in directory.rglob("*") if path.lstat().st_uid == 0]


def test_the_service_starts_during_and_after_a_command_of_root(directory: Path) -> None:
    data = directory / "absent" / "data"
    with coord.open(data_dir=data, mode="process", options=OPTIONS, registry=None) as here:
        output("lock", "run", "job", "-d", str(data), "--", sys.executable, "-c", "")
        assert as_other_user(SERVICE, data) == "1"
        # These exist only while the member runs, but stay behind if it is killed.
        running = [*data.glob("*.sock*"), *data.glob("alive-*")]
        assert {path.lstat().st_uid for path in running} == {OTHER_UID}
        for number in range(20):
            here.config["k"] = "x" * 10_000 + str(number)
    assert files_of_root(directory) == []
    assert as_other_user(SERVICE, data) == "2"


def test_a_volume_that_belongs_to_root_keeps_the_owner_of_its_files(directory: Path) -> None:
    os.chown(directory, 0, OTHER_UID)
    directory.chmod(0o770)
    assert as_other_user(SERVICE, directory) == "1"
    with coord.Node(data_dir=directory, options=OPTIONS, registry=None) as node:
        node.config["k"] = 1
    assert files_of_root(directory) == []
    assert as_other_user(SERVICE, directory) == "2"


def test_a_linked_file_keeps_its_owner(directory: Path) -> None:
    target = directory / "target"
    target.touch()
    (directory / "symbolic").symlink_to(target)
    keep_owner(str(directory / "symbolic"))
    os.link(target, directory / "hard")
    keep_owner(str(directory / "hard"))
    assert target.stat().st_uid == 0
