"""Operators run commands as root and in containers, and supply files that other programs have written."""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from real.platform.other_users import OTHER_UID, as_other_user
from support.checkout import search_path
from support.command_line import output

SERVICE = """
import sys, coord
with coord.Node("a", data_dir=sys.argv[1], registry=None, options=coord.Options(wal_segment_bytes=65536)) as node:
    print(node.config.update("runs", lambda runs: runs + 1, default=0))
"""


@pytest.fixture
def directory() -> Iterator[Path]:
    """A world-writable directory."""
    with tempfile.TemporaryDirectory(prefix="coord") as path:
        os.chmod(path, 0o777)
        yield Path(path)


def test_the_service_still_starts_after_a_backup_and_a_recovery_by_root(directory: Path) -> None:
    data = directory / "data"
    assert as_other_user(SERVICE, data) == "1"
    before = {path.name: path.read_bytes() for path in data.iterdir() if path.name != "LOCK"}
    output("snapshot", "save", str(directory / "backup.coord"), "-d", str(data))
    output("recover", "--dry-run", "-d", str(data))
    assert {path.name: path.read_bytes() for path in data.iterdir() if path.name != "LOCK"} == before
    assert as_other_user(SERVICE, data) == "2"
    output("recover", "--force-new-cluster", "--yes-i-know", "coord", "--no-backup", "-d", str(data))
    assert {path.stat().st_uid for path in data.iterdir()} == {OTHER_UID}
    assert as_other_user(SERVICE, data) == "3"


RUNNING = """
import sys, coord
with coord.open(data_dir=sys.argv[1], registry=None):
    print(coord.__file__, flush=True)
    sys.stdin.read()
"""


def test_a_package_that_is_replaced_while_its_member_runs(directory: Path) -> None:
    """No command has run before, so the member has not yet used the code that serves commands."""
    package = directory / "site" / "coord"
    shutil.copytree(Path(coord.__file__).parent, package)
    with subprocess.Popen(
        [sys.executable, "-c", RUNNING, str(directory / "data")],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": search_path(package.parent)},
        cwd=directory,
        text=True,
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == f"{package / '__init__.py'}\n"
        package.rename(directory / "old")
        assert "leader" in output("status", "-d", str(directory / "data"))


LOAD = """
import sys, coord
try:
    print(coord.Keys.load(sys.argv[1]))
except coord.ConfigurationError as error:
    print(error)
"""


def test_a_key_from_a_kubernetes_secret(directory: Path) -> None:
    """The file belongs to root, is readable by the pod's group, and is on a read-only volume."""
    key = directory / "orders.key"
    key.write_text("17" * 32)
    if os.geteuid() == 0:
        os.chown(key, 0, 1000)
    for mode, said in (
        (0o440, "coord.Keys(public="),
        (0o444, "users other than its owner"),
        (0o460, "users other than its owner"),
    ):
        key.chmod(mode)
        assert said in as_other_user(LOAD, key, group=1000)
    os.chown(key, OTHER_UID, 1000)
    key.chmod(0o440)
    assert "users other than its owner" in as_other_user(LOAD, key)


def test_files_that_windows_has_saved(directory: Path) -> None:
    key, config = directory / "orders.key", directory / "coord.toml"
    key.write_text("# ours\r\n" + "17" * 32 + "\r\n", encoding="utf-8-sig")
    key.chmod(0o600)
    assert coord.Keys.load(str(key)).public == coord.Keys("17" * 32).public
    config.write_text(f'data_dir = "{directory}/d"\r\nname = "a"\r\n', encoding="utf-8-sig")
    assert "a" in output("doctor", "--seconds", "0", "--config", str(config))


def test_quotes_that_docker_left_around_a_value(directory: Path) -> None:
    with coord.Node("a", data_dir=directory / "d", registry=None) as node:
        node.config["x"] = 1
        for quote in "\"'":
            assert output("get", "x", COORD_DATA_DIR=f"{quote}{directory}/d{quote}") == "1\n"


ORPHANS = """
sh -c 'sh -c "exit 0" & exit 0'
for _ in $(seq 500); do
    if ! grep -qs '^State:.Z' /proc/[0-9]*/status; then echo none is left; exit 7; fi
    sleep 0.01
done
"""


def test_pid_1_reaps_orphans(directory: Path) -> None:
    """`coord lock run` is PID 1 in a container that runs nothing else."""
    container = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"]
    if subprocess.run([*container, "true"], capture_output=True, check=False).returncode:
        pytest.skip("platform: only root can make a container here")
    run = [
        sys.executable,
        "-m",
        "coord.cli",
        "lock",
        "run",
        "job",
        "-d",
        str(directory / "d"),
        "--",
        "sh",
        "-c",
        ORPHANS,
    ]
    with coord.Node("a", data_dir=directory / "d", registry=None):
        done = subprocess.run(
            [*container, *run],
            env={**os.environ, "PYTHONPATH": search_path()},
            capture_output=True,
            text=True,
            check=False,
        )
    assert (done.returncode, done.stdout) == (7, "none is left\n"), done.stderr
