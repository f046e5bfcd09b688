"""A failed case fails its campaign's command, and leaves its files for inspection."""

import tempfile

import pytest

from real.campaigns.command import Runner


@pytest.fixture(autouse=True)
def temporary_directory(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


@pytest.mark.parametrize("keep", [False, True])
def test_the_files_of_a_passed_case_are_kept_only_on_request(keep):
    runner = Runner("test", keep=keep)
    assert runner.attempt("good", lambda directory: directory).exists() == keep
    assert runner.finish() == 0


@pytest.mark.parametrize("error", [AssertionError, OSError])
def test_a_failed_case_keeps_its_files_and_fails_the_command(error, tmp_path, capsys):
    def fail(directory):
        raise error("two holders")

    runner = Runner("test")
    assert runner.attempt("bad", fail) is None
    runner.attempt("good", lambda directory: None)
    assert runner.finish() == 1
    (kept,) = tmp_path.iterdir()
    output = capsys.readouterr()
    assert "two holders" in output.err
    assert f"FAILED: bad. Its files are in {kept}." in output.out
    assert "1 of 2 passed; failed: ['bad']" in output.out
