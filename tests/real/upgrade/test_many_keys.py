"""A worker reads more keys than a member of 0.11.0 tracks, and than a worker of 0.11.0 remembers."""

import sys
from pathlib import Path

import pytest

from real.released.stored_groups import Evaluator
from support.releases import PREVIOUS, unpack

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has direct connections")

WORKER = Path(__file__).parent / "programs/key_reader.py"
KEYS = 8500


@pytest.mark.parametrize(
    "old", ["member", *(pytest.param(old, marks=pytest.mark.slow) for old in ("reader", "neither"))]
)
def test_reads_stay_current(harness, tmp_path_factory, old):
    release, host = unpack(PREVIOUS, tmp_path_factory.getbasetemp()), harness.host("a")
    member = Evaluator(host.start(WORKER, host.data_dir, release=release if old == "member" else None))
    member.ask(f"write(1, {KEYS})")
    reader = Evaluator(host.start(WORKER, host.data_dir, release=release if old == "reader" else None))
    reader.until("read(1) and remembered(1)")

    assert reader.ask(f"read({KEYS})") == [1]
    # The side with the lower limit has ended the notices, so the worker has forgotten the first keys.
    assert (reader.ask(f"remembered({KEYS})") == KEYS) == (old == "neither")
    member.ask("write(2, 100)")
    assert reader.ask("read(100)") == [2]
    reader.until("read(100) and remembered(100) == 100")
    member.ask("write(3, 100)")
    assert reader.ask("read(100)") == [3]
