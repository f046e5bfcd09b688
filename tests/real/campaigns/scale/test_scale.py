"""Runs each measurement of `python tests scale` at a small size, and resumes an interrupted snapshot transfer."""

import time
from contextlib import ExitStack
from pathlib import Path

import pytest

import coord
from real.campaigns.scale.measurements import ALL, LOAD_TIMEOUT, SMALL, Measurement, Running, addresses_of, options_of
from real.campaigns.scale.seed import Past, filled

SLOW = {"catching up", "restarting"}


@pytest.mark.parametrize(
    "one", [pytest.param(one, id=one.name, marks=pytest.mark.slow if one.name in SLOW else ()) for one in ALL]
)
def test_measurement(one: Measurement, tmp_path: Path) -> None:
    """Each measurement has its own assertions: equal states and bytes, and a snapshot taken or installed."""
    lines = one.measure(tmp_path, SMALL)
    assert lines
    assert all(what and result for what, result in lines), f"a line without a result: {lines}"


def parts(directory: Path) -> dict[int, int]:
    """Return the size of each partial snapshot file, by its starting offset."""
    found = directory.glob("*.part")
    return {int(path.name.split(".")[3]): path.stat().st_size for path in found}


def until_it_pulls(directory: Path, beyond: int) -> int:
    """Wait until a transfer that starts at or after the offset `beyond` has received data, and return its offset."""
    deadline = time.monotonic() + LOAD_TIMEOUT
    while time.monotonic() < deadline:
        for start, size in parts(directory).items():
            if start >= beyond and size > 4096:
                return start
        time.sleep(0.01)
    raise AssertionError(f"no snapshot transfer is in progress: {parts(directory)}")


@pytest.mark.slow
def test_a_snapshot_transfer_resumes_after_the_receiver_is_killed(tmp_path: Path) -> None:
    keys = 3000
    options = options_of(SMALL, snapshot_chunk_bytes=8192, snapshot_bytes_per_second=100_000)
    addresses = addresses_of(tmp_path, "abc")
    past = Past(filled(keys), keys)
    for name in "ab":
        past.write(name, tmp_path / name, addresses, coord.Options(**options))
    with ExitStack() as stack:
        members = [stack.enter_context(Running(name, tmp_path / name, addresses, options)) for name in "ab"]
        for member in members:
            member.wait()
        with Running("c", tmp_path / "c", addresses, options) as first:
            first.wait()
            assert until_it_pulls(tmp_path / "c", 0) == 0
        assert parts(tmp_path / "c"), "the killed receiver left no partial file"
        second = stack.enter_context(Running("c", tmp_path / "c", addresses, options))
        second.wait()
        assert until_it_pulls(tmp_path / "c", 1) > 0, "the transfer restarted from the beginning"
        found, _ = second.until(lambda found: found["installed"] > 0, "an installed snapshot")
        assert found["keys"] == keys
        assert parts(tmp_path / "c") == {}
        other, _ = members[0].until(lambda one: one["leader"] is not None, "a leader")
        second.until(lambda one: one["applied"] >= other["applied"], "the member to catch up")
