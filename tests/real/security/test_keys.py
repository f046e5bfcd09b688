"""Key files: which are accepted, which are rejected, and that secrets are never displayed."""

import os
import stat
from collections.abc import Callable
from pathlib import Path

import pytest

import coord
from coord._consensus.security.keys import generate
from coord.cli.main import main

A_KEY = "ab" * 32


def test_keygen_writes_a_private_file(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = directory / "a.key"
    old = os.umask(0)
    try:
        assert main(["keygen", str(path)]) == 0
    finally:
        os.umask(old)
    public = capsys.readouterr().out.strip()
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert coord.Keys.load(path).public.hex() == public
    before = path.read_text()
    assert main(["keygen", str(path)]) == 1
    assert "already exists" in capsys.readouterr().err
    assert path.read_text() == before
    assert main(["keygen", str(directory / "nowhere" / "a.key")]) == 1


def test_no_secret_is_shown(directory: Path) -> None:
    generate(str(directory / "a.key"))
    keys = coord.Keys.load(directory / "a.key")
    secret = keys.secret.hex()
    shown = [repr(keys), str(keys), f"{keys}"]
    for wrong in (secret + "0", secret[1:], f"x{secret[1:]}"):
        with pytest.raises(coord.ConfigurationError) as refused:
            coord.Keys(wrong)
        shown.append(str(refused.value))
    assert not [text for text in shown if secret[2:-2] in text]


def write(text: str, mode: int = 0o600) -> Callable[[Path], None]:
    def make(path: Path) -> None:
        path.write_text(text)
        path.chmod(mode)

    return make


@pytest.mark.parametrize(
    ("make", "complaint"),
    [
        (write(A_KEY, 0o660), "is accessible to users other than its owner"),
        (write(A_KEY, 0o604), "chmod 600"),
        (write(""), "is not a secret key file"),
        (write(f"{A_KEY}\n{A_KEY}\n"), "is not a secret key file"),
        (write("-----BEGIN PRIVATE KEY-----"), "is not a secret key file"),
        (write("00" * 32), "This secret key is publicly known"),
        (lambda path: path.write_bytes(b"\xff" * 64), "line 1 is not UTF-8 text"),
        (lambda path: path.write_bytes(b" " * (2 << 20)), "is too large"),
        (lambda path: path.mkdir(), "cannot be read"),
        (lambda path: None, "cannot be read"),
    ],
)
def test_an_invalid_secret_file_is_rejected(directory: Path, make: Callable[[Path], None], complaint: str) -> None:
    make(directory / "a.key")
    with pytest.raises(coord.ConfigurationError, match=complaint):
        coord.Keys.load(directory / "a.key")


@pytest.mark.parametrize(
    ("make", "complaint"),
    [
        (write(f"a {A_KEY}"), ":1: expected 'member NAME KEY'"),
        (write(f"# all\nadmin a {A_KEY}"), ":2: expected"),
        (write(f"member a {A_KEY[1:]}"), ":1: a key must be"),
        (write(f"member a? {A_KEY}"), "unsupported wildcard"),
        (write(f"member a~b {A_KEY}"), "is not a valid member name"),
        (write(f"client worker {A_KEY}"), "lists no members"),
        (write(f"member a {A_KEY}", 0o666), "is writable by users other than its owner"),
        (
            write("member a 54fcba24e93249969316fb617c872bb0c1d1ff14800427c594cbfacf1bc2d652"),
            "the secret of this key is publicly known",
        ),
    ],
)
def test_an_invalid_list_of_keys_is_rejected(directory: Path, make: Callable[[Path], None], complaint: str) -> None:
    generate(str(directory / "a.key"))
    make(directory / "allowed")
    with pytest.raises(coord.ConfigurationError, match=complaint):
        coord.Keys.load(directory / "a.key", directory / "allowed")


def test_an_invalid_or_missing_list_is_ignored_at_a_refresh(directory: Path, caplog: pytest.LogCaptureFixture) -> None:
    generate(str(directory / "a.key"))
    allowed = directory / "allowed"
    allowed.write_text(f"member a {A_KEY}\n")
    keys = coord.Keys.load(directory / "a.key", allowed)
    allowed.write_text("member a, I think\n")
    keys.refresh()
    assert keys.of_member("a") == [bytes.fromhex(A_KEY)]
    allowed.unlink()
    keys.refresh()
    assert keys.of_member("a") == [bytes.fromhex(A_KEY)]
    allowed.write_text(f"member b {A_KEY}\n")
    keys.refresh()
    assert (keys.of_member("a"), keys.of_member("b")) == ([], [bytes.fromhex(A_KEY)])


def test_which_names_each_key_may_use(directory: Path) -> None:
    generate(str(directory / "x.key"))
    secret = coord.Keys.load(directory / "x.key").secret.hex()
    member, worker, stranger = (bytes([number]) * 32 for number in (1, 2, 3))
    keys = coord.Keys(secret, members={"a": member.hex()}, clients={"worker-*": [worker.hex(), A_KEY]})
    assert [key for key in (member, worker, stranger) if keys.admits(key)] == [member, worker]
    may = [
        (who, name)
        for who, key in (("member", member), ("worker", worker), ("stranger", stranger))
        for name in ("a", "b", "worker-1", "a~1", "worker-1~1", "other~1", "")
        if keys.may_speak_as(key, name)
    ]
    assert may == [
        *(("member", name) for name in ("a", "a~1", "worker-1~1", "other~1")),
        ("worker", "worker-1~1"),
    ]


def test_a_node_with_the_key_of_another_member_is_refused(directory: Path) -> None:
    public = generate(str(directory / "a.key"))
    keys = coord.Keys(coord.Keys.load(directory / "a.key").secret.hex(), members={"a": public, "b": A_KEY})
    coord.Node("a", bind="tcp://0.0.0.0:7400", peers={"a": "tcp://192.0.2.1:7400"}, data_dir=None, keys=keys)
    with pytest.raises(coord.ConfigurationError, match=f"member b {public}"):
        coord.Node("b", keys=keys)
    with pytest.raises(coord.ConfigurationError, match=r"must be a coord\.Keys object, got str"):
        coord.Node("a", keys="secret")
