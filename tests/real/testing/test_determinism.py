"""A seed produces the same trace in every process, under every hash seed."""

import functools
import os
import subprocess
import sys
from pathlib import Path

import pytest

import coord
from simulated.simulation.case import Case
from simulated.simulation.knobs import draw
from support.checkout import search_path

#: Short runs that together cover leases, snapshots, five members, bit rot and slow disks.
_SEEDS = (1, 4, 7)
_PROGRAM = f"from simulated.simulation.case import Case; print(*[Case(seed).trace_hash() for seed in {_SEEDS}])"


@functools.cache
def _local_hashes() -> list[str]:
    return [Case(seed).trace_hash() for seed in _SEEDS]


def _hashes_from(hash_seed: str, *path: str) -> list[str]:
    search = search_path(*path)
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": search}
    result = subprocess.run(
        [sys.executable, "-c", _PROGRAM], env=environment, capture_output=True, text=True, check=False, timeout=110
    )
    assert result.returncode == 0, result.stderr
    return result.stdout.split()


@pytest.mark.slow
def test_a_seed_gives_the_same_trace_in_another_process() -> None:
    drawn = [draw(seed) for seed in _SEEDS]
    assert any(knobs.options["lease_reads"] for knobs in drawn) and any(knobs.members == 5 for knobs in drawn)
    assert any(knobs.hardware.sync_time for knobs in drawn) and any(knobs.rot_every < 100 for knobs in drawn)
    result = _hashes_from("1", *filter(None, sys.path))
    assert result == _local_hashes()


SCENARIO = Path(__file__).with_name("programs") / "virtual_group_trace.py"


def trace_of(seed: int, hash_seed: int) -> str:
    path = str(Path(coord.__file__).parent.parent)
    done = subprocess.run(
        [sys.executable, SCENARIO, str(seed)],
        capture_output=True,
        text=True,
        env={**os.environ, "PYTHONPATH": path, "PYTHONHASHSEED": str(hash_seed), "PYTHONWARNINGS": "error"},
        timeout=60,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def test_a_virtual_group_gives_the_same_trace_in_every_process() -> None:
    trace = trace_of(1, 1)
    assert "told Event" in trace
    assert len(trace.splitlines()) > 1000
    assert trace_of(1, 2) == trace
    assert trace_of(2, 1) != trace
