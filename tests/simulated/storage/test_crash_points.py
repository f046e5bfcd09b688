"""Recovery from a power cut at every file operation of a workload, and mutants that this test must catch.

`COORD_CRASH_POINTS=all` adds longer workloads, more seeds, more crash states, finer torn writes and more crashes during
recovery.
"""

import os
from itertools import count
from pathlib import Path

import pytest

from coord._consensus.storage.files import OsFiles
from coord.testing.memory_disk import MemoryDisk
from simulated.storage.crash_model import Found, Lost, look
from simulated.storage.crash_runner import Counts, CrashRunner, Thoroughness
from simulated.storage.crash_workload import FullDiskWorkload, mint_from
from simulated.storage.mutants import MUTANTS, Mutant, applied
from support.storage_builders import PATH

ALL = os.environ.get("COORD_CRASH_POINTS") == "all"
#: The seed and segment size of the workload that catches every mutant.
MUTANT_WORKLOAD = (7, 1000)
WORKLOADS = [MUTANT_WORKLOAD, (2, 2000), (1, 600), (3, 450), (4, 1200)]
if not ALL:
    WORKLOADS = [MUTANT_WORKLOAD, pytest.param(2, 2000, marks=pytest.mark.slow)]
USUAL_STEPS = 30
STEPS = 300 if ALL else USUAL_STEPS
#: Each workload is split into this many tests, so that none reaches the hang timeout.
PARTS = 60 if ALL else 1
#: Every kind of step in the workload.
STEPS_TAKEN = {
    *("append", "vote", "truncate", "snapshot", "half_snapshot", "install", "pull_and_stop", "idle", "prepare"),
    *("group_number", "reopen_cleanly", "reopen_killed", "stop_in_the_middle"),
}


def thoroughness() -> Thoroughness:
    return Thoroughness(torn_step=8, whole_up_to=10, nested_every=5) if ALL else Thoroughness()


def report(capsys: pytest.CaptureFixture[str], counts: Counts, what: str) -> None:
    with capsys.disabled():
        print(
            f"\n{what}: {counts.points} crash points, {counts.checked} disks checked, {counts.disks} of them different "
            f"and written to; {counts.nested} were left by a crash during recovery, {counts.killed} by one after a "
            f"kill, {counts.rotten} had a rotten snapshot"
        )


@pytest.mark.parametrize("part", range(PARTS))
@pytest.mark.parametrize(("seed", "segment_bytes"), WORKLOADS)
def test_every_crash_point_recovers(
    seed: int, segment_bytes: int, part: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    runner = CrashRunner(seed, segment_bytes, thoroughness(), part=part, parts=PARTS)
    on_a_real_disk = RealDisk(tmp_path, segment_bytes)
    runner.on_sample = on_a_real_disk
    counts = runner.run(STEPS)
    report(capsys, counts, f"seed {seed}, segments of {segment_bytes} bytes, part {part + 1} of {PARTS}")
    assert runner.workload.taken.keys() == STEPS_TAKEN, "the workload omits a kind of step"
    assert counts.points > 40, "hardly any crash points"
    assert counts.disks > 100, "hardly any disks"
    assert min(counts.nested, counts.killed) > 1000, "hardly any crashes during recovery"
    assert counts.rotten > 5, "hardly any rotten snapshots"
    assert on_a_real_disk.compared > 5, "hardly anything was compared with a real disk"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 21 if ALL else 2))
def test_every_crash_point_on_a_full_disk_recovers_there(seed: int, capsys: pytest.CaptureFixture[str]) -> None:
    runner = CrashRunner(seed, 4000, thoroughness(), workload=FullDiskWorkload)
    counts = runner.run(15)
    report(capsys, counts, f"seed {seed}, full disk")
    assert runner.workload.taken["make_room"] >= 2, "hardly any early compactions"
    assert min(counts.nested, counts.killed) > 100, "hardly any crashes during recovery"


class RealDisk:
    """Copies a sample of the disks to the real file system, and checks that recovery gives the same result there."""

    def __init__(self, directory: Path, segment_bytes: int) -> None:
        self.compared = 0
        self._directory = directory
        self._segment_bytes = segment_bytes
        self._number = count()

    def __call__(self, disk: MemoryDisk, found: Found) -> None:
        path = self._directory / str(next(self._number))
        path.mkdir()
        for name in disk.names(PATH):
            (path / name).write_bytes(disk.read(f"{PATH}/{name}", 0, disk.size(f"{PATH}/{name}")))
        real, storage = look(OsFiles(), mint_from("after the crash"), self._segment_bytes, str(path))
        assert real == found, f"recovery of {sorted(disk.names(PATH))} differs on a real disk"
        assert storage is not None
        storage.close()
        self.compared += 1


@pytest.mark.slow
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_mutant_is_caught(mutant: Mutant, capsys: pytest.CaptureFixture[str]) -> None:
    """`test_every_crash_point_recovers` runs the same workload without a mutant."""
    runner = CrashRunner(*MUTANT_WORKLOAD, Thoroughness())
    with applied(mutant), pytest.raises(Lost):
        runner.run(USUAL_STEPS)
    with capsys.disabled():
        print(f"\n{mutant.name}: caught on disk {runner.counts.checked}, at crash point {runner.counts.points}")
