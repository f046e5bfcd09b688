"""Collects the results of a benchmark run, and formats them as JSON, Markdown or SVG."""

import html
import math
import os
import platform
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks import calibrate
from benchmarks.calls import merge
from benchmarks.systems import Group
from benchmarks.workloads import DEPLOYED, NETWORK_ROWS, NETWORK_TABLES, WORKLOADS, Figure, Workload
from coord.cli.diagnostics.load import VALUE_BYTES, Histogram

QUANTILES = {"p50": 0.5, "p99": 0.99, "p99.9": 0.999, "max": 1.0}
LANES = {"D": "synced to disk", "P": "in the page cache, not synced", "M": "in memory"}
OURS = "coord"


class Found:
    """All results of a benchmark run."""

    def __init__(self, kinds: Iterable[type[Group]]) -> None:
        #: For each system, its durability class (a key of `LANES`) and a note for the report.
        self.systems = {kind.name: (kind.lane, kind.note) for kind in kinds}
        #: One measurement per round, keyed by workload and then by system.
        self.measurements: dict[str, dict[str, list[Figure]]] = defaultdict(lambda: defaultdict(list))
        self.failures: list[str] = []
        self._sync, self._round_trip = Histogram(), Histogram()

    def add(self, group: Group, workload: str, measurement: Figure) -> None:
        self.measurements[workload][group.name].append(measurement)

    def calibrate(self, directory: Path) -> None:
        """Sample the machine's sync and round-trip times. They vary over time, so this is called in every round."""
        merge(self._sync, calibrate.sync(directory, 100))
        merge(self._round_trip, calibrate.round_trip(400))

    @property
    def floors(self) -> dict[str, Histogram]:
        return {"fdatasync of 512 bytes": self._sync, "loopback round trip": self._round_trip}

    @property
    def floor(self) -> float:
        """The minimum time, in seconds, for a single write to reach the disks of a majority."""
        return self._sync.quantile(0.5) + self._round_trip.quantile(0.5)

    def value(self, workload: str, system: str) -> float:
        return median(measurement.value for measurement in self.measurements[workload][system])

    def ratio(self, workload: str, system: str) -> float:
        """Return the factor by which coord outperforms `system` in the workload."""
        ours, theirs = self.value(workload, OURS), self.value(workload, system)
        better, worse = (ours, theirs) if WORKLOADS[workload].more_is_better else (theirs, ours)
        return better / worse if worse else math.nan

    def to_json(self) -> dict[str, Any]:
        return {
            "machine": machine(),
            "value_bytes": VALUE_BYTES,
            "floors": {name: _quantiles(histogram) for name, histogram in self.floors.items()},
            "systems": {name: {"lane": lane, "note": note} for name, (lane, note) in self.systems.items()},
            "failures": self.failures,
            "workloads": {
                workload: {
                    "title": WORKLOADS[workload].label,
                    "unit": WORKLOADS[workload].unit,
                    "systems": {name: _summary(measurements) for name, measurements in by_system.items()},
                }
                for workload, by_system in self.measurements.items()
            },
        }


def machine() -> str:
    system = f"{platform.system()} {platform.machine()}"
    return f"{system}, {os.cpu_count()} processors, Python {platform.python_version()}"


def _quantiles(histogram: Histogram) -> dict[str, float]:
    return {name: histogram.quantile(fraction) for name, fraction in QUANTILES.items()}


def _summary(measurements: list[Figure]) -> dict[str, Any]:
    """Combine the rounds: take the median of their values, and compute latency percentiles over all their calls."""
    took = Histogram()
    failed = 0
    for measurement in measurements:
        if measurement.load is not None:
            merge(took, measurement.load.took)
            failed += measurement.load.failed.total()
    return {
        "value": median(measurement.value for measurement in measurements),
        "rounds": [measurement.value for measurement in measurements],
        "seconds": _quantiles(took) if len(took) else None,
        "calls": len(took),
        "failed": failed,
        "processor_seconds": _median(measurement.processor for measurement in measurements),
        "syncs": _median(measurement.syncs for measurement in measurements),
    }


def _median(values: Iterable[float | None]) -> float | None:
    known = [value for value in values if value is not None]
    return median(known) if known else None


# ---------------------------------------------------------------------------------------------------------------------


def markdown(found: Found) -> str:
    sync, round_trip = (1e3 * floor.quantile(0.5) for floor in found.floors.values())
    lines = [
        f"{machine()}; values of {VALUE_BYTES} bytes. The median fdatasync takes {sync:.3f} ms, and the median "
        f"loopback round trip takes {round_trip:.3f} ms.",
        "",
        "Where a majority has stored a write by the time it is acknowledged:",
        "",
        *(f"- {name}: {LANES[lane]} ({lane}); {note}" for name, (lane, note) in found.systems.items()),
        *(f"- {failure}" for failure in found.failures),
        "",
    ]
    for table, (heading, _) in DEPLOYED.items():
        if rows := [_deployed_row(found, name) for name in found.measurements if WORKLOADS[name].table == table]:
            head = [heading, OURS, "peer", "times better", "CPU per call, coord", "CPU per call, peer"]
            lines += [*_table([head, *rows]), ""]
    if len(rows := _by_delay(found)) > 1:
        lines += ["coord, etcd, and in brackets how many times better coord was.", "", *_table(rows), ""]
    if len(rows := _comparison(found)) > 1:
        lines += ["In brackets: how many times better coord was.", "", *_table(rows), ""]
    return "\n".join([*lines, *_table(_details(found))])


def _deployed_row(found: Found, name: str) -> list[str]:
    workload, by_system = WORKLOADS[name], found.measurements[name]
    values, cpu = [], []
    for system, prefix in ((OURS, ""), (workload.peer, f"{workload.peer} ")):
        values.append(prefix + _value(workload, found.value(name, system)) if system in by_system else "-")
        cpu.append(_cpu(_median(measurement.processor for measurement in by_system.get(system, []))))
    ratio = f"{found.ratio(name, workload.peer):.2f}x" if {OURS, workload.peer} <= by_system.keys() else "-"
    return [workload.title, *values, ratio, *cpu]


def _by_delay(found: Found) -> list[list[str]]:
    """Return a column for each delay, and a row for each workload that both systems completed with every delay."""
    rows = [["added round trip", *(f"{1000 * DEPLOYED[table][1].delay:g} ms" for table in NETWORK_TABLES)]]
    for row in NETWORK_ROWS:
        names = [f"{table}-{row}" for table in NETWORK_TABLES]
        if all({OURS, WORKLOADS[name].peer} <= found.measurements.get(name, {}).keys() for name in names):
            rows.append([WORKLOADS[names[0]].title, *(_values_and_ratio(found, name) for name in names)])
    return rows


def _values_and_ratio(found: Found, name: str) -> str:
    workload = WORKLOADS[name]
    values = ", ".join(_value(workload, found.value(name, system)) for system in (OURS, workload.peer))
    return f"{values} ({found.ratio(name, workload.peer):.2f}x)"


def _comparison(found: Found) -> list[list[str]]:
    """Return one row per workload, with each system's result and the factor by which coord outperforms it."""
    systems = list(found.systems)
    rows = [["", *(f"{system} ({lane})" for system, (lane, _) in found.systems.items())]]
    for workload, by_system in found.measurements.items():
        if WORKLOADS[workload].table:
            continue
        row = [WORKLOADS[workload].title]
        for system in systems:
            if system not in by_system:
                row.append("-")
                continue
            cell = _value(WORKLOADS[workload], found.value(workload, system))
            if system != OURS and OURS in by_system:
                cell += f" ({found.ratio(workload, system):.2g}x)"
            row.append(cell)
        rows.append(row)
    return rows


def _details(found: Found) -> list[list[str]]:
    rows = [["", "system", "median", "least to most", *QUANTILES, "failed", "processor", "syncs", "of the floor"]]
    for workload, by_system in found.measurements.items():
        kind = WORKLOADS[workload]
        for system, measurements in by_system.items():
            summary = _summary(measurements)
            times = summary["seconds"] or {}
            processor, syncs = summary["processor_seconds"], summary["syncs"]
            least, most = (_number(end(summary["rounds"])) for end in (min, max))
            rows.append(
                [
                    kind.label,
                    system,
                    _value(kind, summary["value"]),
                    f"{least} to {most}",
                    *(f"{1e3 * times[name]:.3g} ms" if times else "" for name in QUANTILES),
                    str(summary["failed"] or ""),
                    _cpu(processor),
                    "" if syncs is None else f"{syncs:.2g}",
                    f"{found.floor / times['p50']:.0%}" if workload == "put-1" else "",
                ]
            )
    return rows


def _value(workload: Workload, value: float) -> str:
    return _number(value) + ("" if workload.unit in ("/s", "%") else " ") + workload.unit


def _cpu(seconds: float | None) -> str:
    return "" if seconds is None else f"{1e6 * seconds:,.0f} us"


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def _table(rows: list[list[str]]) -> list[str]:
    widths = [max(len(row[column]) for row in rows) for column in range(len(rows[0]))]
    head, *body = (
        "| "
        + " | ".join(
            cell.rjust(width) if column else cell.ljust(width)
            for column, (cell, width) in enumerate(zip(row, widths, strict=True))
        )
        + " |"
        for row in rows
    )
    rule = "|" + "|".join("-" * (width + 1) + (":" if column else "-") for column, width in enumerate(widths)) + "|"
    return [head, rule, *body]


# ---------------------------------------------------------------------------------------------------------------------

#: In pixels: the row height, the left edges of the system names and of the bars, and the total width.
_ROW, _NAMES, _BARS, _WIDTH = 16, 290, 400, 900
_BETTER, _WORSE = "#3b6ea5", "#c8553d"


def svg(found: Found) -> str:
    """Draw one log-scale bar per workload and peer. A bar points right if coord was better, and left if worse."""
    rows = [
        (WORKLOADS[workload].label, peer, ratio)
        for workload, by_system in found.measurements.items()
        for peer in found.systems
        if peer != OURS and peer in by_system and OURS in by_system and (ratio := found.ratio(workload, peer)) > 0
    ]
    middle = (_BARS + _WIDTH) / 2
    # Leave room for the label at the end of the longest bar.
    scale = (middle - _BARS - 40) / max([1.0, *(abs(math.log10(ratio)) for _, _, ratio in rows)])
    height = (len(rows) + 2) * _ROW
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}" height="{height}" font-family="sans-serif" '
        'font-size="11">',
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="{middle}" y="12" text-anchor="middle">How many times better coord was</text>',
    ]
    last = ""
    for row, (title, peer, ratio) in enumerate(rows, 1):
        top, text, end = row * _ROW, row * _ROW + 12, middle + scale * math.log10(ratio)
        if title != last:
            parts.append(f'<text x="4" y="{text}">{html.escape(title)}</text>')
        last = title
        left, colour, anchor = (middle, _BETTER, "start") if ratio >= 1 else (end, _WORSE, "end")
        parts += [
            f'<text x="{_NAMES}" y="{text}">{html.escape(peer)}</text>',
            f'<rect x="{left:.1f}" y="{top + 2}" width="{abs(end - middle):.1f}" height="{_ROW - 4}" fill="{colour}"/>',
            f'<text x="{end + (4 if ratio >= 1 else -4):.1f}" y="{text}" text-anchor="{anchor}">{ratio:.2g}x</text>',
        ]
    return "\n".join([*parts, "</svg>", ""])
