"""Fencing tokens of a group that is deleted and created again, as docs/guides/fencing.md describes them."""

import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

import coord
from coord.cli.main import main


def test_tokens_rise_with_the_clock_or_after_a_recovery(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    data_dir = tmp_path / "data"

    def token(second: int, writes: int = 0) -> int:
        for module in ("coord._member.epoch", "coord._backends.backup.new_group"):
            monkeypatch.setattr(f"{module}.time", SimpleNamespace(time=lambda: 1_800_000_000 + second))
        with coord.Node(data_dir=data_dir, registry=None) as node:
            for number in range(writes):
                node.config["key"] = number
            with node.lock("billing").acquire(timeout=60) as hold:
                return hold.token

    old = token(0, writes=20)
    shutil.rmtree(data_dir)
    assert token(-1) < old, "the documented exception"
    assert main(["recover", "--force-new-cluster", "--yes-i-know", "coord", "--data-dir", str(data_dir)]) == 0
    assert token(-1) > old
    shutil.rmtree(data_dir)
    assert token(1) > old
