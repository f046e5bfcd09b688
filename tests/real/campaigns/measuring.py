"""Percentiles, and the resource usage of a process."""

import os
from collections.abc import Iterable
from pathlib import Path


def percentile(values: Iterable[float], share: float, default: float = 0.0) -> float:
    """Return the value that `share` of the values do not exceed, or `default` if there are none."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))] if ordered else default


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident_bytes(pid: int | str = "self") -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
