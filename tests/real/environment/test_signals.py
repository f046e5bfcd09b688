"""A signal handler may call the API at any point of another call, and both calls return within their timeouts."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from support.fork_server import run_forked
from support.waiting import LONG_WAIT

#: The signal is delivered at every Nth line of the call.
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
    # Each case starts at a different line.
    begin = 1 + sum(map(ord, kind + call + handler)) % STEP
    arguments = kind, tmp_path / "d", call, handler, str(begin), str(STEP)
    done = run_forked(script, *arguments, timeout=2 * LONG_WAIT if STEP > 1 else 3600)
    assert done.returncode == 0, done.stderr[-3000:]
    output = json.loads(done.stdout)
    assert output["lines"] > 50 and output["wrong"] == []
