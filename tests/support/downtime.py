"""Pretends that time has passed, or that the machine has rebooted, since a group's only member was stopped."""

from pathlib import Path


def age_record(data_dir: Path, seconds: float, *, wall: float | None = None, reboot: bool = False) -> None:
    """Backdate the member's record of the clocks by `seconds`, and its wall time by `wall` if that differs."""
    path = data_dir / "clock"
    boot, *numbers, monotonic, wall_time = path.read_text().split()
    times = float(monotonic) - seconds, float(wall_time) - (seconds if wall is None else wall)
    path.write_text(" ".join(["another-boot" if reboot else boot, *numbers, *map(str, times)]))
