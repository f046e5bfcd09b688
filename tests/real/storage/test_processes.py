"""Real processes on a real disk: two on one directory, a forked child, and kill -9 in the middle of writing."""

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from coord._consensus.storage.files import OsFiles
from coord.errors import IdentityError
from support.fork_server import ForkedProcess
from support.storage_builders import appended, batch, open_data, open_storage, put

#: Newer Pythons warn about a fork while threads of other tests still run. The children here only use files.
MAY_FORK = pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")

HOLDER = """
import sys
from coord._consensus.storage.files import OsFiles
from support.storage_builders import open_data
directory = open_data(OsFiles(), sys.argv[1])
print("held", flush=True)
sys.stdin.read()
"""

WRITER = Path(__file__).with_name("programs") / "log_writer.py"


@contextmanager
def start(*args: str) -> Iterator[ForkedProcess]:
    process = ForkedProcess(*args, stderr=sys.stderr, text=True)
    with process.stdin, process.stdout:
        try:
            yield process
        finally:
            kill(process)


def kill(process: ForkedProcess) -> None:
    process.send_signal(signal.SIGKILL)
    process.wait()


def test_pitfall_49_a_second_process_is_refused_with_the_pid_of_the_first(tmp_path: Path) -> None:
    with start("-c", HOLDER, f"{tmp_path}/m") as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == "held\n"
        with pytest.raises(IdentityError, match=f"in use by another process \\(pid {holder.pid}\\)"):
            open_data(OsFiles(), f"{tmp_path}/m")
    # The lock died with its process.
    open_data(OsFiles(), f"{tmp_path}/m").close()


@pytest.mark.parametrize("fsync", ["inline", "thread"])
def test_kill_9_in_the_middle_of_writing_loses_nothing_acknowledged(fsync: str, tmp_path: Path) -> None:
    path = f"{tmp_path}/m"
    for attempt in range(4):
        with start(str(WRITER), path, fsync) as writer:
            assert writer.stdout is not None
            for _ in range(5 + 30 * attempt):
                line = writer.stdout.readline()
            kill(writer)
            rest = writer.stdout.read().splitlines()
        told = [whole for whole in [line.strip(), *rest] if len(whole.split()) == 2][-2:]
        acknowledged, term = map(int, told[0].split())
        storage = open_storage(OsFiles(), path, segment_bytes=20_000)
        recovered = storage.recover()
        assert recovered.damage == ""
        assert recovered.hard_state.term == term
        assert recovered.batches[-1].last >= acknowledged
        assert recovered.batches == [
            batch(kept.first, kept.term, size=100 + kept.first % 400) for kept in recovered.batches
        ]
        storage.close()


@MAY_FORK
def test_pitfall_49_a_forked_child_releases_its_files_and_the_parent_continues(tmp_path: Path) -> None:
    storage = open_storage(OsFiles(), f"{tmp_path}/m")
    storage.recover()
    put(storage, appended(1, 1, 1))
    storage.snapshot_writer(1, 1).write_at(0, b"unfinished")
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        # In the child nothing may escape into the test runner.
        try:
            storage.release_in_child()
            put(storage, appended(2, 2, 1))
            storage.close()
            os.write(writer, b"ok" if storage.durable() == 1 else b"wrote")
        except BaseException as error:
            os.write(writer, repr(error).encode())
        finally:
            os._exit(0)
    os.close(writer)
    try:
        assert os.read(reader, 1000) == b"ok"
    finally:
        os.close(reader)
        os.waitpid(child, 0)
    # The parent still holds the directory, and its files still work.
    with pytest.raises(IdentityError):
        open_data(OsFiles(), f"{tmp_path}/m")
    put(storage, appended(2, 2, 1))
    assert storage.durable() == 2
    assert storage.failure is None
    storage.close()


@MAY_FORK
def test_pitfall_49_a_running_child_does_not_keep_the_directory_locked(tmp_path: Path) -> None:
    directory = open_data(OsFiles(), f"{tmp_path}/m")
    ready, go_on = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(go_on)
        os.read(ready, 1)
        os._exit(0)
    os.close(ready)
    try:
        directory.close()
        open_data(OsFiles(), f"{tmp_path}/m").close()
    finally:
        os.close(go_on)
        os.waitpid(child, 0)
