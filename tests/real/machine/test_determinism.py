"""The state machine is deterministic across processes and hash seeds.

The same commands, including hostile ones, give the same hash, replies, changes and snapshot bytes, with or without a
snapshot in between. tests/real/released/test_stored_logs.py compares results that other Python versions computed.
"""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pure.machine import replay
from pure.machine.comparison import digest_of_runs
from pure.machine.history_strategies import histories
from pure.machine.replay import Entries, account, encode
from support.checkout import search_path
from support.waiting import MAX_WAIT


class ReplayProcess:
    """A subprocess that runs `replay`."""

    def __init__(self, hash_seed: str) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-P", replay.__file__],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": search_path()},
        )
        assert self.process.stdin is not None and self.process.stdout is not None
        self._ask, self._answers = self.process.stdin, self.process.stdout

    def account(self, entries: Entries, cut_after: int) -> dict[str, Any]:
        self._ask.write(encode(entries, cut_after) + "\n")
        self._ask.flush()
        line = self._answers.readline()
        assert line, f"the replay process has exited: {self.process.communicate()[1]}"
        answer: dict[str, Any] = json.loads(line)
        return answer

    def close(self) -> None:
        """Close the process's input, which makes it exit."""
        try:
            self.process.communicate(timeout=MAX_WAIT)
        finally:
            self.process.kill()


@pytest.fixture(
    scope="module",
    params=[pytest.param("0", marks=pytest.mark.slow), "4294967295"],
    ids=lambda seed: f"hash seed {seed}",
)
def other_seed(request: pytest.FixtureRequest) -> Iterator[ReplayProcess]:
    other = ReplayProcess(request.param)
    try:
        yield other
    finally:
        other.close()


def same(here: dict[str, Any], there: dict[str, Any]) -> None:
    for number, (mine, other) in enumerate(zip(here["replies"], there["replies"], strict=True)):
        assert mine == other, f"entry {number} was answered {mine} here and {other} there"
    differ = {name: (here[name], there[name]) for name in here if here[name] != there[name]}
    assert not differ, f"differ: {differ}"


@settings.get_profile("slow properties")
@given(entries=histories(), data=st.data())
def test_pitfall_52_any_history_is_the_same_under_another_hash_seed(
    other_seed: ReplayProcess, entries: Entries, data: st.DataObject
) -> None:
    cut_after = data.draw(st.integers(0, len(entries) - 1), label="snapshot after")
    same(account(entries, cut_after), other_seed.account(entries, cut_after))


@pytest.mark.parametrize("hash_seed", [pytest.param("0", marks=pytest.mark.slow), "1"])
def test_pitfall_52_nothing_depends_on_the_hash_seed(hash_seed: str) -> None:
    script = "from pure.machine.comparison import digest_of_runs as d; print(d())"
    found = subprocess.run(
        [sys.executable, "-c", script],
        env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": search_path(*filter(None, sys.path))},
        capture_output=True,
        text=True,
        check=True,
        timeout=120,
    )
    assert found.stdout.strip() == digest_of_runs()
