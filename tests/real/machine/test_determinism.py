"""The state machine is deterministic across processes, hash seeds and Python versions.

The same commands, including hostile ones, give the same hash, replies, changes and snapshot bytes, with or without a
snapshot in between.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import coord
from pure.machine import replay
from pure.machine.comparison import digest_of_runs
from pure.machine.history_strategies import histories
from pure.machine.replay import Entries, account, encode
from support.checkout import search_path
from support.waiting import MAX_WAIT

VERSIONS = ("3.10", *(pytest.param(version, marks=pytest.mark.slow) for version in ("3.11", "3.12")), "3.13", "3.14")
SCRIPT = Path(replay.__file__)
#: The minimum version in setup.cfg.
OLDEST_MSGPACK = (1, 1, 0)


class ReplayProcess:
    """A subprocess that runs `replay`. The test is skipped if the interpreter has no suitable msgpack."""

    def __init__(self, python: str, hash_seed: str) -> None:
        self.process = subprocess.Popen(
            [python, str(SCRIPT), str(Path(coord.__file__).parent), str(Path(msgpack.__file__).parents[1])],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONDONTWRITEBYTECODE": "1"},
        )
        assert self.process.stdin is not None and self.process.stdout is not None
        self._ask, self._answers = self.process.stdin, self.process.stdout

    def hello(self) -> tuple[str, tuple[int, ...]]:
        """Return the process's Python and msgpack versions. Skips the test if it has no suitable msgpack."""
        line = self._answers.readline()
        if not line:
            _, problem = self.process.communicate()
            if "No module named 'msgpack'" in problem:
                pytest.skip("it has no msgpack")
            pytest.fail(f"the replay process did not start: {problem}")
        version, packer, _ = json.loads(line)
        if tuple(packer) < OLDEST_MSGPACK:
            pytest.skip(f"its msgpack is {packer}")
        return ".".join(map(str, version)), tuple(packer)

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


def find_python(version: str) -> str | None:
    """Find a working interpreter of this version, on the path or among pyenv's versions."""
    candidates = [shutil.which(f"python{version}")]
    pyenv = shutil.which("pyenv")
    roots = [os.environ.get("PYENV_ROOT"), str(Path(pyenv).resolve().parents[1]) if pyenv else None]
    for root in filter(None, roots):
        candidates += sorted(map(str, Path(root).glob(f"versions/{version}.*/bin/python")))
    for candidate in filter(None, candidates):
        try:
            found = subprocess.run(
                [candidate, "-c", "import sys; print('%d.%d' % sys.version_info[:2])"],
                capture_output=True,
                text=True,
                timeout=MAX_WAIT,
                check=False,
            )
        except OSError:
            continue
        if found.stdout.strip() == version:
            return candidate
    return None


@pytest.fixture(
    scope="module",
    params=[pytest.param("0", marks=pytest.mark.slow), "4294967295"],
    ids=lambda seed: f"hash seed {seed}",
)
def other_seed(request: pytest.FixtureRequest) -> Iterator[ReplayProcess]:
    other = ReplayProcess(sys.executable, request.param)
    try:
        other.hello()
        yield other
    finally:
        other.close()


@pytest.fixture(scope="module", params=VERSIONS)
def other_python(request: pytest.FixtureRequest) -> Iterator[ReplayProcess]:
    if request.param == "{}.{}".format(*sys.version_info[:2]):
        pytest.skip("platform: this Python version runs the tests")
    python = find_python(request.param)
    if python is None:
        pytest.skip("this Python version is not installed")
    other = ReplayProcess(python, "random")
    try:
        version, _ = other.hello()
        assert version.startswith(request.param + "."), f"{python} is {version}"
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


@settings.get_profile("slow properties")
@given(entries=histories(), data=st.data())
def test_pitfall_52_any_history_is_the_same_in_another_python(
    other_python: ReplayProcess, entries: Entries, data: st.DataObject
) -> None:
    cut_after = data.draw(st.integers(0, len(entries) - 1), label="snapshot after")
    same(account(entries, cut_after), other_python.account(entries, cut_after))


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
