"""Parsing the list of allowed keys never widens a permission."""

from pathlib import Path

import pytest

from coord._consensus.security.keys import Keys, generate
from coord._consensus.security.permissions import NO_PERMISSIONS, Permissions
from coord.errors import ConfigurationError

CLIENT = "c1" * 32
MEMBER = f"member a {'a1' * 32}\n"


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    generate("key")
    Path("allowed").touch(0o600)


def load(line: str, encoding: str = "utf-8") -> Keys:
    Path("allowed").write_text(MEMBER + line, encoding=encoding)
    return Keys.load("key", "allowed")


def rights(keys: Keys) -> Permissions | None:
    return keys.rights(bytes.fromhex(CLIENT), "w~1")


@pytest.mark.parametrize(
    ("words", "prefix"),
    [("write=#general/", "#general/"), ("write=chat/#1/ # admin", "chat/#1/"), ("write=a\t#admin", "a")],
)
def test_a_comment_starts_only_after_white_space(words: str, prefix: str) -> None:
    assert rights(load(f"client w {CLIENT} {words}")) == Permissions((), (prefix,), (), False)


def test_a_hash_directly_after_the_key_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="allowed:2: '#' directly follows a key"):
        load(f"client w {CLIENT}#read=a")


@pytest.mark.parametrize("separator", "\v\f\x1c\x85\u2028")
def test_only_a_line_end_ends_a_comment(separator: str) -> None:
    assert rights(load(f"# revoked:{separator}client w {CLIENT}")) == NO_PERMISSIONS


def test_a_revocation_arrives_after_a_change_of_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    keys = load(f"client w {CLIENT}")
    monkeypatch.chdir("/")
    (tmp_path / "allowed").write_text(MEMBER)
    keys.refresh()
    assert rights(keys) == NO_PERMISSIONS


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_list_may_have_a_byte_order_mark_and_windows_line_ends(encoding: str) -> None:
    keys = load(f"# café\r\nclient w {CLIENT} read=café\r\n", encoding)
    assert rights(keys) == Permissions(("café",), (), (), False)


@pytest.mark.parametrize(("encoding", "line"), [("cp1252", 2), ("utf-16", 1), ("utf-16-le", 1), ("utf-16-be", 1)])
def test_a_list_in_another_encoding_is_refused(encoding: str, line: int) -> None:
    with pytest.raises(ConfigurationError, match=f"allowed: line {line} is not UTF-8 text. Save the file as UTF-8"):
        load(f"# café\r\nclient w {CLIENT}\r\n", encoding)


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_a_key_in_another_encoding_is_refused(encoding: str) -> None:
    Path("key").write_text("17" * 32, encoding=encoding)
    with pytest.raises(ConfigurationError, match="key: line 1 is not UTF-8 text"):
        Keys.load("key")
