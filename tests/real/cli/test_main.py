"""Tests for the `coord` command as a whole: help, version, errors and exit codes."""

import os
import shlex
import signal
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest

import coord
from coord._backends.control.errors import exit_code
from coord.cli.commands import build_parser
from coord.cli.completion import places
from coord.errors import ERRORS, CoordError
from support.command_line import Process, environment, error_line, output, run, run_process
from support.waiting import MAX_WAIT

COMMANDS = dict(places(build_parser()))[""].words


def test_the_version() -> None:
    assert run_process("--version").stdout == f"coord {coord.__version__}\n"


def test_help_names_every_command() -> None:
    text = run("--help").stdout
    assert not COMMANDS.keys() - {line.split()[0] for line in text.splitlines() if line.startswith("    ")}
    assert "exit codes: 0 success" in text


@pytest.mark.parametrize("name", COMMANDS)
def test_every_command_has_help(name: str) -> None:
    done = run(name, "--help")
    assert done.returncode == 0
    assert done.stdout.startswith(f"usage: coord {name} ")


@pytest.mark.parametrize(
    "arguments", [(), ("bogus",), ("put", "k"), ("status", "--bogus"), ("get", "k", "--timeout", "x")]
)
def test_wrong_usage_exits_with_2(arguments: tuple[str, ...]) -> None:
    done = run(*arguments)
    assert done.returncode == 2
    assert done.stdout == ""
    assert "Traceback" not in done.stderr


def test_a_missing_node_argument_is_explained() -> None:
    assert error_line(2, "status").endswith(
        "Pass your application's data directory with -d DIR, or set COORD_DATA_DIR. "
        "For a group on other machines, pass --endpoints or set COORD_ENDPOINTS."
    )


def test_ctrl_c_during_the_imports_shows_no_traceback(tmp_path: Path) -> None:
    """A fake `argparse` makes the imports hang."""
    (tmp_path / "argparse.py").write_text("import time; print('loading', flush=True); time.sleep(600)")
    path = os.pathsep.join([str(tmp_path), environment()["PYTHONPATH"]])
    command = Process("status", PYTHONPATH=path)
    command.wait_for("loading")
    assert (command.end(signal.SIGINT), command.errors) == (128 + signal.SIGINT, "")


@pytest.mark.parametrize(
    ("shell", "code", "said"),
    [
        ("keygen key >&-", 0, ""),
        ("monitoring dashboard > /dev/full", 1, "coord: [Errno 28] No space left on device\n"),
        ("monitoring dashboard | true", 0, ""),
    ],
)
def test_closed_or_full_stdout(shell: str, code: int, said: str, tmp_path: Path) -> None:
    done = subprocess.run(
        ["sh", "-c", f"{shlex.quote(sys.executable)} -m coord.cli {shell}"],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        env=environment(),
        cwd=tmp_path,
        timeout=MAX_WAIT,
        check=False,
    )
    assert (done.returncode, done.stderr) == (code, said)


@pytest.mark.parametrize("kind", ERRORS)
def test_an_error_of_a_command_is_one_line_and_its_exit_code(kind: type[CoordError]) -> None:
    with mock.patch("coord.cli.diagnostics.monitoring.alerts.render", side_effect=kind("why")):
        assert error_line(exit_code(kind("why")), "monitoring", "rules") == f"coord: {kind('why')}"


def test_every_error_has_an_exit_code() -> None:
    codes = {kind.__name__: exit_code(kind("why")) for kind in ERRORS}
    assert codes.pop("ConfigurationError") == codes.pop("UnstorableValue") == 2
    assert codes.pop("Unavailable") == 3
    assert codes.pop("OutcomeUnknown") == 5
    assert set(codes.values()) == {1}


def test_without_a_command_it_shows_its_help(tmp_path: Path) -> None:
    for program in ("coord", "coord.cli"):
        done = subprocess.run(
            [sys.executable, "-m", program],
            capture_output=True,
            text=True,
            env=environment(),
            cwd=tmp_path,
            timeout=MAX_WAIT,
            check=False,
        )
        assert done.returncode == 2 and "run-if-leader" in done.stderr


def test_put_warns_about_a_string_that_looks_like_json(workdir: Path) -> None:
    """A program that reads the key would get the string "5" instead of a number."""
    with coord.Node(data_dir=workdir / "d", registry=None) as node:
        at = ("-d", str(workdir / "d"))
        for value, said in (("5", True), ("[1]", True), ("hello", False), ('"x"', False)):
            done = run("put", "k", value, *at)
            assert done.returncode == 0 and ("--json" in done.stderr) is said, value
            assert node.config["k"] == value
        run("put", "k", "false", "--json", *at)
        assert node.config["k"] is False
        assert output("get", "k", "--json", *at) == "false\n"
        node.config["k"] = "false"
        assert (output("get", "k", *at), output("get", "k", "--json", *at)) == ("false\n", '"false"\n')
