"""Local sockets need no key, so only their owner may open them, whatever the umask is."""

import os
import stat
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord


@pytest.fixture
def directory() -> Iterator[Path]:
    """A directory that other users may enter, with a short path."""
    with tempfile.TemporaryDirectory(prefix="coord") as path:
        os.chmod(path, 0o777)
        yield Path(path)


@pytest.mark.parametrize("umask", [0, 0o27])
def test_the_files_of_a_member_are_private_to_its_user(directory: Path, umask: int) -> None:
    data, bind = directory / "data", directory / "group.sock"
    data.mkdir()
    data.chmod(0o777)
    before = os.umask(umask)
    try:
        with coord.open("a", data_dir=data, bind=f"ipc://{bind}", registry=None) as here:
            here.config["x"] = 1
            modes = {name: stat.S_IMODE(os.lstat(data / name).st_mode) for name in os.listdir(data)}
            assert {"attach.sock", "control.sock", "LOCK", "identity", "clients"} <= modes.keys()
            assert {name: mode for name, mode in modes.items() if mode != 0o600} == {}
            # An explicit `bind` socket keeps the group's permissions, because a Unix group may rely on them.
            assert stat.S_IMODE(bind.stat().st_mode) == (0o770 if umask == 0 else 0o750)
    finally:
        os.umask(before)
