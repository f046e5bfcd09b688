"""Tables, JSON and text as commands print them."""

import argparse
import json

import pytest

from coord.cli.cluster.status_output import election_lines
from coord.cli.data.config import print_entry
from coord.cli.output import complain, cut, print_json, printable, show_value, table


def test_columns_are_as_wide_as_their_widest_cell() -> None:
    rows = [["a", "1", "x"], ["longer", "1000", ""]]
    assert table(("NAME", "N", "NOTE"), rows, frozenset(("N",))) == [
        "NAME       N  NOTE",
        "a          1  x",
        "longer  1000",
    ]


@pytest.mark.parametrize(
    ("text", "shown"),
    [("plain", "plain"), ("été", "été"), ("\x1b[2J", "\\x1b[2J"), ("a\nb", "a\\nb"), ("\u202ex", "\\u202ex")],
)
def test_terminal_control_characters_are_escaped(text: str, shown: str) -> None:
    assert printable(text) == shown


@pytest.mark.parametrize(
    ("value", "shown"),
    [("text", "text"), (None, "null"), ([1, b"\0"], '[1, {"$bytes": "AA=="}]'), ({"a": True}, '{"a": true}')],
)
def test_a_value_on_one_line(value: object, shown: str) -> None:
    assert show_value(value) == shown


def test_json_has_bytes_as_base64(capsys: pytest.CaptureFixture[str]) -> None:
    print_json({"value": b"\xff\x00"})
    assert json.loads(capsys.readouterr().out) == {"value": {"$bytes": "/wA="}}


def test_an_error_message_is_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    complain("first\nsecond\x07")
    assert capsys.readouterr().err == "coord: first second\\x07\n"


def test_a_line_is_truncated_by_its_visible_width() -> None:
    assert cut("\x1b[1mabcdef\x1b[0m", 3) == "\x1b[1mabc\x1b[0m"
    assert cut("abc", 3) == "abc"


@pytest.mark.parametrize("value", ["a\x1b[2J\r\n\tb", b"a\x1b[2J\r\n\tb\n"])
def test_a_value_is_escaped_for_a_terminal(
    value: object, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    print_entry(argparse.Namespace(output="table", json=False), {"value": value})
    assert capsys.readouterr().out == "a\\x1b[2J\\r\n\tb\n"


def test_an_election_with_candidates_and_no_leader_names_the_lock_delay():
    election = {"name": "beat", "holders": [], "queue": [{"owner": "web"}], "queue_count": 1}
    status = {"elections": [election], "election_count": 1}
    assert "wait for its lock-delay" in election_lines(status)[-1]
    election.update(queue=[], queue_count=0)
    assert "lock-delay" not in election_lines(status)[-1]
