"""The command `python tests repeat`."""

import subprocess
import sys
import tempfile

import pytest

from support import repeat
from support.checkout import TESTS

MODULE = """
LIMIT = 1
def fixture(): return LIMIT
def test_indirect(fixture): pass
def test_edited(): assert 2
def test_untouched(): pass
"""
FAILS_ONCE = """
import os
def test_first_round():
    if not os.path.exists("ran"):
        os.mkdir("ran")
        raise AssertionError("bad luck")
"""


def test_selects_the_changed_tests_and_the_users_of_changed_definitions(tmp_path):
    (real := tmp_path / "tests/real/area").mkdir(parents=True)
    (real / "test_old.py").write_text(MODULE)
    for command in ("init -b main", "add .", "-c user.name=a -c user.email=a@example.org commit --no-gpg-sign -m base"):
        subprocess.run(["git", *command.split()], cwd=tmp_path, check=True)
    (real / "test_old.py").write_text(MODULE.replace("1", "10").replace("2", "20"))
    (real / "test_new.py").write_text("def test_new(): pass")
    names = [test.removeprefix("tests/real/area/") for test in repeat.changed_tests(tmp_path, "main")]
    assert names == ["test_new.py::test_new", "test_old.py::test_indirect", "test_old.py::test_edited"]


@pytest.mark.slow
def test_one_failed_round_fails_the_command_and_keeps_its_output(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    (tmp_path / "test_flaky.py").write_text(FAILS_ONCE)
    assert repeat.main(["test_flaky.py", "--rounds", "2", "--load", "0"]) == 1
    (log,) = tmp_path.glob("*.log")
    assert "bad luck" in log.read_text()


def test_the_load_ends_if_the_command_is_killed():
    program = "import os; from support.repeat import cpu_load\nwith cpu_load(1): os.kill(os.getpid(), 9)"
    # The load inherits the pipes, so `run` returns only when the load has exited.
    assert subprocess.run([sys.executable, "-c", program], cwd=TESTS, capture_output=True, timeout=60).returncode == -9
