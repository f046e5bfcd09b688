"""A test suite that leaks a thread, two processes and a coordinator, and leaves a finalizer hanging."""

import gc
import pathlib
import subprocess
import tempfile
import threading

import pytest

import coord
from support.waiting import until

kept = []
never = threading.Event()


@pytest.fixture(scope="class")
def address():
    with tempfile.TemporaryDirectory() as path, coord.Node("shared", bind=f"ipc://{path}/a", registry=None):
        yield f"ipc://{path}/a"


def test_thread():
    threading.Thread(target=never.wait, name="coord-forgotten", daemon=True).start()


def test_child():
    kept.append(subprocess.Popen(["sleep", "61"]))


def test_orphan():
    process = pathlib.Path("/proc", subprocess.getoutput("sleep 62 > /dev/null 2>&1 & echo $!"))
    # During its exec, a process has no environment by which the check could recognize it.
    until(lambda: (process / "cmdline").read_bytes().startswith(b"sleep") and (process / "environ").read_bytes())


def test_tidy():
    assert kept[0].wait(60) < 0, "the leaked process was killed"


class TestShared:
    def test_client(self, address):
        kept.append(coord.connect(address, name="forgotten"))

    def test_last(self, address):
        pass


def test_finalizer():
    class Hangs:
        def __del__(self):
            entered.set()
            never.wait()

    def collect():
        gc.disable()
        garbage = Hangs()
        garbage.itself = garbage
        del garbage
        gc.collect()

    entered = threading.Event()
    threading.Thread(target=collect, daemon=True).start()
    entered.wait()
