"""The command line: `--`, paths, and usage errors."""

import argparse
import shlex

import pytest

from coord.cli.commands import build_parser
from coord.cli.main import main

RUNNERS = ["lock run nightly", "lock run nightly -d a", "once run -d a job key", "run-if-leader --once"]


def parse(line: str) -> argparse.Namespace:
    words = shlex.split(line)
    return build_parser().parse(words)


@pytest.mark.parametrize("runner", RUNNERS)
@pytest.mark.parametrize("command", ["rm -- -rf", "echo -- -- x --", "ls -d ~ --help --a=--", "echo '' -"])
def test_everything_after_the_first_separator_is_the_command(runner: str, command: str) -> None:
    assert parse(f"{runner} -- {command}").command == shlex.split(command)


def test_a_command_without_options_needs_no_separator() -> None:
    assert parse("lock run nightly make report").command == ["make", "report"]


def test_a_name_may_start_with_a_dash() -> None:
    args = parse("lock run -- -name -- rm -- -rf")
    assert (args.name, args.command) == ("-name", ["rm", "--", "-rf"])


@pytest.mark.parametrize("line", ["lock run -- nightly rm -- -rf", "once run -d a -- job key rm -- -rf"])
def test_the_separator_may_precede_all_positional_arguments(line: str) -> None:
    assert parse(line).command == ["rm", "--", "-rf"]


def test_two_dashes_can_be_a_value() -> None:
    assert parse("put -- key --").value == "--"
    assert parse("run-if-leader --value=-- -- true").value == "--"


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("lock run nightly rm -- -rf", "unexpected argument 'rm' before '--'"),
        ("run-if-leader rm -- -rf", "unexpected argument 'rm' before '--'"),
        ("once run job -- nice true", "an argument is missing before '--'"),
        ("get key --timeout=--", "'--' is not a duration"),
        ("-d a get key", "'-d' must come after the command"),
        ("snapshot restore file -d '' --name a --peers a=ipc://a", "DIR is empty"),
        ("get key \x1b[2J", "unrecognized arguments: \\x1b[2J"),
    ],
)
def test_a_usage_error_names_its_cause(line: str, cause: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(shlex.split(line))
    assert cause in capsys.readouterr().err


@pytest.mark.parametrize(
    ("line", "name", "value"),
    [
        ("get key --data-dir=~/a", "data_dir", "/home/app/a"),
        ("get key --key=~/a", "remote_key", "/home/app/a"),
        ("status -d ~/a -d b", "data_dir", ["/home/app/a", "b"]),
        ("recover --backup ~/a", "backup", "/home/app/a"),
        ("snapshot save ~/a", "file", "/home/app/a"),
        ("wal verify ~", "directory", "/home/app"),
        ("keygen ~/a", "path", "/home/app/a"),
        ("get ~/a", "key", "~/a"),
    ],
)
def test_a_tilde_is_expanded_in_paths_only(
    line: str, name: str, value: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", "/home/app")
    assert getattr(parse(line), name) == value
