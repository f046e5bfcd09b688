"""A signal handler may call the API at any point of another call, and both calls return within their timeouts.

`COORD_PLACES=all` delivers a signal at every line of each API call, instead of a sample.
"""

import json
import os
from pathlib import Path

import pytest

from support.fork_server import run_forked
from support.waiting import LONG_WAIT

EXHAUSTIVE = os.environ.get("COORD_PLACES") == "all"
#: The interrupted call, and the call that the signal handler makes.
PAIRS = [
    ("put", "put"),
    ("get", "lock"),
    ("lock", "lock"),
    ("lock", "stop"),
    ("elect", "lock"),
    ("watch", "put"),
    ("future", "put"),
    ("restart", "stop"),
]
CASES = [(kind, *pair) for kind in ("node", "open") for pair in PAIRS]
#: These calls include the start of a member, so they have thousands of lines.
LONG = [("open", "lock", "stop"), ("node", "restart", "stop")]


@pytest.mark.parametrize(
    ("kind", "call", "handler", "step"),
    [
        *((*case, 185 if case in LONG else 37) for case in CASES),
        *(pytest.param(*case, 37, marks=pytest.mark.slow) for case in LONG),
    ],
)
def test_every_call_returns(tmp_path: Path, kind: str, call: str, handler: str, step: int) -> None:
    """The signal is delivered at one in `step` lines of the call."""
    step = 1 if EXHAUSTIVE else step
    script = Path(__file__).with_name("signals.py")
    # Each case starts at a different line.
    begin = 1 + sum(map(ord, kind + call + handler)) % min(step, 37)
    arguments = kind, tmp_path / "d", call, handler, str(begin), str(step)
    done = run_forked(script, *arguments, timeout=3600 if EXHAUSTIVE else 2 * LONG_WAIT)
    assert done.returncode == 0, done.stderr[-3000:]
    output = json.loads(done.stdout)
    assert output["lines"] > 50 and output["wrong"] == []
