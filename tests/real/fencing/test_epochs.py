"""Fencing tokens of a group that is deleted and created again, as docs/guides/fencing.md describes them."""

from __future__ import annotations

import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

import coord
from coord.cli.main import main


def test_tokens_rise_from_the_next_minute_on_or_after_a_recovery(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data_dir = tmp_path / "data"

    def token(second: int, writes: int = 0) -> int:
        monkeypatch.setattr("coord._member.epoch.time", SimpleNamespace(time=lambda: 1_800_000_000 + second))
        with coord.Node(data_dir=data_dir, registry=None) as node:
            for number in range(writes):
                node.config["key"] = number
            with node.lock("billing").acquire(timeout=60) as hold:
                return hold.token

    old = token(0, writes=20)
    shutil.rmtree(data_dir)
    assert token(59) < old, "the documented exception"
    assert main(["recover", "--force-new-cluster", "--yes-i-know", "coord", "--data-dir", str(data_dir)]) == 0
    assert token(59) > old
    shutil.rmtree(data_dir)
    assert token(60) > old
