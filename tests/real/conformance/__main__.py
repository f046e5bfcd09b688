"""`python tests conformance [PYTEST ARGUMENT ...]`: runs the suite, and prints its matrix of areas and entry points."""

import sys
from collections import Counter, defaultdict
from pathlib import Path

import pytest

from real.conformance.entry_points import ENTRY_POINTS


class Matrix:
    """A pytest plugin. It reads only reports, so it also works with `-n`."""

    def __init__(self) -> None:
        self._cells = defaultdict(lambda: defaultdict(Counter))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        properties = dict(report.user_properties)
        if "entry point" in properties and (report.when == "call" or not report.passed):
            area = Path(report.location[0]).stem.removeprefix("test_").replace("_", " ")
            outcome = "failed" if not report.passed else "unsupported" if "unsupported" in properties else "passed"
            for row in (area, "total"):
                self._cells[row][properties["entry point"]][outcome] += 1

    def lines(self) -> list[str]:
        names = [entry.name for entry in ENTRY_POINTS]
        areas = sorted(self._cells, key=lambda area: (area == "total", area))
        rows = [["area", *names], *([area, *(_cell(self._cells[area][name]) for name in names)] for area in areas)]
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        rows.insert(1, ["-" * width for width in widths])
        return ["| " + " | ".join(map(str.ljust, row, widths, strict=True)) + " |" for row in rows]


def _cell(counts: Counter) -> str:
    suffixes = {"passed": "", "unsupported": "u", "failed": " FAILED"}
    return "+".join(f"{counts[outcome]}{suffix}" for outcome, suffix in suffixes.items() if counts[outcome]) or "-"


def main() -> int:
    matrix = Matrix()
    status = pytest.main([str(Path(__file__).parent), "-q", "-m", "", *sys.argv[1:]], plugins=[matrix])
    print("\nTests that passed. Nu: tests that raised Unsupported, as backends.md documents. -: not applicable.\n")
    print("\n".join(matrix.lines()))
    return status


if __name__ == "__main__":
    sys.exit(main())
