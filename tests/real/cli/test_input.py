"""Unusual values and names, through the commands of a running member."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import coord
from support.command_line import error_line, output, run, run_process

CONTROL = "\x1b]0;title\x07\x9b2J"
VALUES: list[Any] = [
    b"",
    {"certificate": [b"\x00\xff"]},
    {"$bytes": "AA=="},
    {"$bytes": "not base64"},
    {"$$bytes": "AA=="},
    {"$bytes": b"\x00"},
    {"$bytes": {"$bytes": "AA=="}},
    {"$bytes": "AA==", "other": 1},
    [1, 1.0, -0.0, True, None, 2**64 - 1],
    {CONTROL: "é\u2028\U000e0001"},
]


@pytest.fixture(scope="module")
def node(shared_workdir: Path) -> Iterator[coord.Node]:
    with coord.Node(data_dir=shared_workdir / "data", bind=f"ipc://{shared_workdir}/{CONTROL}", registry=None) as node:
        yield node


@pytest.fixture
def at(node: coord.Node, shared_workdir: Path) -> tuple[str, str]:
    return "-d", str(shared_workdir / "data")


@pytest.mark.parametrize("value", VALUES, ids=ascii)
def test_json_round_trips(node: coord.Node, at: tuple[str, str], value: Any) -> None:
    node.config["original"] = value
    text = output("get", "original", "--json", *at)
    assert text.rstrip("\n").isprintable()
    assert run("put", "copy", "-", "--json", *at, stdin=text).returncode == 0  # the type may change
    assert repr(node.config["copy"]) == repr(value)


def test_json_with_a_byte_order_mark(node: coord.Node, at: tuple[str, str]) -> None:
    output("put", "key", "-", "--json", *at, stdin="\ufeff[1]\r\n")
    assert node.config["key"] == [1]


def test_output_does_not_depend_on_the_locale(node: coord.Node, at: tuple[str, str]) -> None:
    node.config["é"] = "€"
    assert json.loads(run_process("get", "é", "--json", *at, PYTHONIOENCODING="ascii").stdout) == "€"
    assert run_process("ls", "é", *at, PYTHONIOENCODING="ascii").stdout == "\\xe9\n"


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        (("put", "key", '{"$bytes": "?"}', "--json"), '"$bytes" must be a base64 string'),
        (("put", "key", "[" * 100_000, "--json"), "nested too deeply"),
        (("put", "key", f"[{2**64}]", "--json"), "value[0]: int does not fit in 64 bits"),
        (("once", "run", "job", "\udcff", "true"), "The string must be valid Unicode"),
    ],
    ids=["base64", "depth", "integer", "encoding"],
)
def test_invalid_input_is_one_line_with_the_cause(at: tuple[str, str], words: tuple[str, ...], cause: str) -> None:
    assert cause in error_line(2, *words, *at)


@pytest.mark.parametrize("command", ["status", "members"])
def test_tables_escape_control_characters(at: tuple[str, str], command: str) -> None:
    assert "\\x1b]0;title\\x07\\x9b2J" in output(command, *at)


def test_a_piped_value_is_unchanged(node: coord.Node, at: tuple[str, str]) -> None:
    node.config["key"] = CONTROL
    assert output("get", "key", *at) == f"{CONTROL}\n"


def test_a_tilde_in_the_environment(node: coord.Node, shared_workdir: Path) -> None:
    assert output("leader", HOME=str(shared_workdir), COORD_DATA_DIR="~/data") == f"{node.name}\n"


def test_allowed_keys_without_a_key_are_not_ignored(shared_workdir: Path) -> None:
    assert "--key is missing" in error_line(
        2, "leader", "--endpoints", f"ipc://{shared_workdir}/a", "--allowed", "keys"
    )
