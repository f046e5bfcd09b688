"""`~` in path settings."""

from pathlib import Path

import pytest

import coord
from coord._backends.etcd.address import parse
from coord._consensus.security.keys import generate
from coord._settings.paths import expand_path


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty home directory. The working directory is its parent."""
    (tmp_path / "home").mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    return tmp_path / "home"


def test_only_a_leading_tilde_is_expanded(home: Path) -> None:
    assert expand_path(Path("~/a")) == f"{home}/a"
    assert [expand_path(path) for path in ("", "a/~", "./~/a")] == ["", "a/~", "./~/a"]


def test_an_unknown_user_is_refused() -> None:
    with pytest.raises(coord.ConfigurationError, match="could not find the home directory for '~no-such-user'"):
        expand_path("~no-such-user/a")


@pytest.mark.parametrize("setting", ["~/data", "~/data/identity"])
def test_data_under_a_literal_tilde_is_never_ignored(home: Path, setting: str) -> None:
    Path("~/data").mkdir(parents=True)
    assert expand_path("~/data") == f"{home}/data"
    Path("~/data/identity").touch()
    with pytest.raises(coord.ConfigurationError, match="already holds data") as caught:
        expand_path(setting)
    assert str(home.parent / setting) in str(caught.value)


def test_a_link_to_the_home_directory_is_not_ambiguous(home: Path) -> None:
    (home / "a").touch()
    Path("~").symlink_to(home)
    assert expand_path("~/a") == f"{home}/a"


def test_key_files(home: Path) -> None:
    public = generate(f"{home}/key")
    (home / "allowed").write_text(f"member a {public}")
    (home / "allowed").chmod(0o600)
    assert coord.Keys.load("~/key", "~/allowed").of_member("a") == [bytes.fromhex(public)]


def test_the_database_of_a_fence(home: Path) -> None:
    coord.FenceGuard.sqlite("~/fence.db").check("resource", 1)
    assert (home / "fence.db").exists()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_the_password_file_of_etcd(home: Path, encoding: str) -> None:
    (home / "password").write_text("sécret\r\n", encoding=encoding)
    assert parse("etcd://app@127.0.0.1?password_file=~/password").password == "sécret"


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
def test_a_password_file_in_another_encoding_is_refused(home: Path, encoding: str) -> None:
    (home / "password").write_text("secret", encoding=encoding)
    with pytest.raises(coord.ConfigurationError, match=r"password'.* is not UTF-8 text\. Save the file as UTF-8\.$"):
        parse("etcd://app@127.0.0.1?password_file=~/password")
