"""A signal handler may call the API, wherever it has interrupted the main thread: each call returns in its time."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from support.checkout import search_path

#: The signal comes at every so many lines of the call.
STEP = 1 if os.environ.get("COORD_PLACES") == "all" else 37


@pytest.mark.parametrize("kind", ["node", "open"])
@pytest.mark.parametrize(
    ("call", "handler"),
    [
        ("put", "put"),
        ("get", "lock"),
        ("lock", "lock"),
        ("lock", "stop"),
        ("elect", "lock"),
        ("watch", "put"),
        ("future", "put"),
        ("restart", "stop"),
    ],
)
def test_every_call_returns(tmp_path: Path, kind: str, call: str, handler: str) -> None:
    script = Path(__file__).with_name("signals.py")
    # Not always the same lines: each pair begins with another one.
    begin = 1 + sum(map(ord, kind + call + handler)) % STEP
    done = subprocess.run(
        [sys.executable, script, kind, str(tmp_path / "d"), call, handler, str(begin), str(STEP)],
        env={**os.environ, "PYTHONPATH": search_path()},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr[-3000:]
    said = json.loads(done.stdout)
    assert said["lines"] > 50 and said["wrong"] == []
