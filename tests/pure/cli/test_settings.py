"""The sources of the settings of `coord node`, and their validation."""

from pathlib import Path

import pytest

from coord._backends.member_config import split_seeds
from coord._backends.settings import Settings
from coord.errors import ConfigurationError
from coord.options import Options
from coord.peer_list import read as parse_peers
from pure.cli.settings_files import read

FILE = """
name = "file"
bind = "tcp://127.0.0.1:1"
data_dir = "/file"
group = "file"
insecure = true

[peers]
a = "tcp://127.0.0.1:1"

[options]
heartbeat = 0.1
election_timeout = [0.5, 1.0]
"""


def refusal(*flags: str, **environment: str) -> str:
    with pytest.raises(ConfigurationError) as caught:
        read(*flags, **environment)
    return str(caught.value)


def test_flags_alone() -> None:
    found = read(
        *("--name", "a", "--bind", "tcp://127.0.0.1:1", "--advertise", "tcp://127.0.0.1:2", "--data-dir", "/d"),
        *("--group", "g", "--control", "ipc:///c", "--peers", "a=tcp://127.0.0.1:2,", "--insecure"),
        *("--option", "heartbeat=0.1", "--option", "election_timeout=[0.5,1]", "--option", "fsync=inline"),
    )
    assert found == Settings(
        name="a",
        bind="tcp://127.0.0.1:1",
        advertise="tcp://127.0.0.1:2",
        data_dir="/d",
        group="g",
        control="ipc:///c",
        peers={"a": "tcp://127.0.0.1:2"},
        insecure=True,
        options=Options(heartbeat=0.1, election_timeout=(0.5, 1.0), fsync="inline"),
    )


def test_the_environment_alone() -> None:
    found = read(
        COORD_NAME="a",
        COORD_BIND="ipc:///a",
        COORD_DATA_DIR="/d",
        COORD_PEERS="a=ipc:///a, b=ipc:///b, c=ipc:///c",
        COORD_INSECURE="1",
        COORD_OPTIONS="heartbeat=0.1 priority=3",
        # A container template may set a variable to the empty string.
        COORD_GROUP="",
    )
    assert found.peers == {"a": "ipc:///a", "b": "ipc:///b", "c": "ipc:///c"}
    assert (found.name, found.group, found.insecure) == ("a", "coord", True)
    assert found.options == Options(heartbeat=0.1, priority=3)


def test_flags_override_variables_and_variables_override_the_file(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    path.write_text(FILE)
    found = read("--config", str(path), "--name", "flag", COORD_NAME="environment", COORD_BIND="ipc:///environment")
    assert (found.name, found.bind, found.group) == ("flag", "ipc:///environment", "file")
    assert found.peers == {"a": "tcp://127.0.0.1:1"}
    assert found.insecure
    assert found.options == Options(heartbeat=0.1, election_timeout=(0.5, 1.0))
    assert read(COORD_CONFIG=str(path)).name == "file"


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("name = ", "is not valid TOML"),
        ("port = 1", "unknown setting 'port'. Valid settings: advertise, allowed, bind"),
        ("name = 1", "name must be a string, got int"),
        ('data_dir = "\\u0000"', "data_dir contains a NUL character"),
        ("insecure = 'yes'", "insecure must be true or false, got str"),
        ("peers = ['a']", "peers must be a table, got list"),
        ("[peers]\na = 'x'\na = 'y'", "is not valid TOML"),
    ],
)
def test_an_invalid_file_is_rejected(tmp_path: Path, text: str, problem: str) -> None:
    path = tmp_path / "node.toml"
    path.write_text(text)
    assert problem in refusal("--config", str(path))
    assert str(path) in refusal("--config", str(path))


def test_a_missing_file_is_rejected() -> None:
    assert refusal("--config", "/nowhere") == "/nowhere cannot be read: No such file or directory"


@pytest.mark.parametrize(
    ("flags", "problem"),
    [
        ((), "data_dir is missing"),
        (("-d", "/d", "--peers", "a=ipc:///a,a=ipc:///b"), "--peers: 'a' is named twice"),
        (("-d", "/d", "--peers", "ipc:///a"), "--peers: 'ipc:///a' is not NAME=ADDRESS"),
        (("-d", "/d", "--peers", "=ipc:///a"), "is not NAME=ADDRESS"),
        (("-d", "/d", "--peers", ","), "--peers lists no members"),
        (("-d", "/d", "--option", "heartbeat"), "--option: 'heartbeat' must have the form NAME=VALUE"),
        (("-d", "/d", "--option", "heartbeet=1"), "Unknown option 'heartbeet'. Valid options: clock_drift"),
        (("-d", "/d", "--option", "priority=1", "--option", "priority=2"), "'priority' is set more than once"),
        (("-d", "/d", "--option", "heartbeat=soon"), "heartbeat='soon'"),
    ],
)
def test_invalid_flags_are_rejected(flags: tuple[str, ...], problem: str) -> None:
    assert problem in refusal(*flags)


def test_invalid_variables_are_rejected() -> None:
    assert "COORD_INSECURE must be true or false, got '2'" in refusal(COORD_DATA_DIR="/d", COORD_INSECURE="2")
    assert "COORD_PEERS: 'b' is named twice" in refusal(COORD_DATA_DIR="/d", COORD_PEERS="b=x,b=y")


def test_an_address_may_hold_an_equals_sign() -> None:
    assert parse_peers("a=ipc:///run/x=y", "--peers") == {"a": "ipc:///run/x=y"}


@pytest.mark.parametrize(
    "text",
    [
        "lease_reads=True election_timeout=[1.0, 2.0] heartbeat=.1 fsync=inline",
        "lease_reads=on, election_timeout=(1, 2), heartbeat=0.1, fsync='inline',",
        'lease_reads = 1\r\nelection_timeout = [ 1, 2 ]\r\nheartbeat = 1e-1\r\nfsync = "inline"\r\n',
    ],
)
def test_options_in_ordinary_spellings(text: str) -> None:
    expected = Options(lease_reads=True, election_timeout=(1.0, 2.0), heartbeat=0.1, fsync="inline")
    assert read("-d", "/d", COORD_OPTIONS=text).options == expected


@pytest.mark.parametrize(
    ("text", "patterns"),
    [
        ("customer/*", ("customer/*",)),
        ("[customer/*, 2026]", ("customer/*", "2026")),
        ("""["a b/*", 'c/*']""", ("a b/*", "c/*")),
        ("shard[*]", ("shard[*]",)),
        ("[]", ()),
    ],
)
def test_metric_patterns_are_strings(text: str, patterns: tuple[str, ...]) -> None:
    assert read("-d", "/d", "--option", f"metric_patterns={text}").options.metric_patterns == patterns
    assert read("-d", "/d", COORD_OPTIONS=f"metric_patterns={text} priority=1").options.metric_patterns == patterns


def test_metric_patterns_in_a_file(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text('[options]\nmetric_patterns = ["customer/*"]\n')
    assert read("-d", "/d", "--config", str(tmp_path / "node.toml")).options.metric_patterns == ("customer/*",)


@pytest.mark.parametrize(("text", "value"), [("true", True), ("Yes", True), ("False", False), ("OFF", False)])
def test_booleans_in_ordinary_spellings(text: str, value: bool) -> None:
    found = read("-d", "/d", "--option", f"lease_reads={text}", COORD_LEAVE_ON_STOP=text)
    assert (found.options.lease_reads, found.leave_on_stop) == (value, value)


def test_lists_with_line_breaks_and_a_trailing_comma(monkeypatch: pytest.MonkeyPatch) -> None:
    assert split_seeds("ipc:///a\r\nipc:///b,") == ["ipc:///a", "ipc:///b"]
    monkeypatch.setenv("MEMBERS", '"a = ipc:///a\r\nb = ipc:///b,"')
    assert parse_peers("env:MEMBERS", "--peers") == {"a": "ipc:///a", "b": "ipc:///b"}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_utf_8_file_is_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, encoding: str) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "node.toml").write_text('# café\r\nmetrics = 9464\r\ndata_dir = "~/a"\r\n', encoding=encoding)
    found = read(COORD_CONFIG="~/node.toml")
    assert (found.metrics, found.data_dir) == ("9464", f"{tmp_path}/a")


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "cp1252"])
def test_a_file_in_another_encoding_is_refused(tmp_path: Path, encoding: str) -> None:
    (file := tmp_path / "node.toml").write_text('# café\r\ndata_dir = "/a"\r\n', encoding=encoding)
    assert refusal(COORD_CONFIG=str(file)).endswith(
        f"{file} is not valid TOML: line 1 is not UTF-8 text. Save the file as UTF-8."
    )


def test_huge_numbers_are_refused() -> None:
    assert "out of range" in refusal("-d", "/d", "--option", f"heartbeat={'9' * 400}")
    assert "COORD_EXPECT must be an integer" in refusal("-d", "/d", COORD_EXPECT="9" * 5000)


def test_the_settings_of_an_elastic_group_in_all_three_places(tmp_path: Path) -> None:
    seeds = "dns+tcp://orders:7400"
    (file := tmp_path / "coord.toml").write_text(f'seeds = "{seeds}"\nvoters = 5\non_majority_lost = "recover"')
    for found in (
        read("-d", "/d", "--seeds", seeds, "--voters", "5", "--on-majority-lost", "recover"),
        read("-d", "/d", COORD_SEEDS=seeds, COORD_VOTERS="5", COORD_ON_MAJORITY_LOST="recover"),
        read("-d", "/d", "--config", str(file)),
    ):
        assert (found.seeds, found.voters, found.on_majority_lost) == (seeds, 5, "recover")
    file.write_text('voters = "5"')
    assert "must be an integer" in refusal("-d", "/d", "--config", str(file))


def test_invalid_settings_of_an_elastic_group() -> None:
    assert "COORD_VOTERS must be an integer, got 'three'" in refusal("-d", "/d", COORD_VOTERS="three")
    assert "Remove --control" in refusal("-d", "/d", "--voters", "3", "--control", "ipc:///c")


@pytest.mark.parametrize("size", ["134217728", "128MiB", "128 MiB", "131072KiB"])
def test_a_size_may_have_the_unit_that_the_manual_prints(size: str) -> None:
    options = read("-d", "/d", COORD_OPTIONS=f"max_state_bytes={size} priority=1").options
    assert options == Options(max_state_bytes=128 << 20, priority=1)


@pytest.mark.parametrize("text", ["max_state_bytes=128MB", "max_state_bytes=1TiB", "max_keys=1MiB"])
def test_an_invalid_size_is_refused(text: str) -> None:
    with pytest.raises(ConfigurationError, match="COORD_OPTIONS: max_"):
        read("-d", "/d", COORD_OPTIONS=text)
