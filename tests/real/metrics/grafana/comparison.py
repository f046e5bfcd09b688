"""Evaluates the dashboard's JSON as Grafana would, and compares each panel with the expected series."""

import json
import re
from dataclasses import dataclass
from typing import Any

from coord.metrics.dashboard import render
from real.metrics.grafana.expected import NO_SERIES, Series
from real.metrics.grafana.ledger import ZERO, show
from real.metrics.prometheus import Prometheus

DASHBOARD = json.loads(render())
ITEMS = [item for outer in DASHBOARD["panels"] for item in (outer, *outer.get("panels", ()))]
PANELS = [panel for panel in ITEMS if panel["type"] != "row"]
_VARIABLE = re.compile(r"\$\{(\w+)(?::\w+)?\}|\$(\w+)")


@dataclass
class Comparison:
    title: str
    expected: Series
    #: The values for each legend. More than one means that Grafana would show a series twice.
    measured: dict[str, list[float]]

    def problems(self) -> list[str]:
        if not self.expected and self.expected is not NO_SERIES:
            return [f"{self.title}: no values are expected. Add the panel to grafana/expected.py."]
        problems = []
        for legend in sorted(self.expected.keys() | self.measured.keys()):
            values, expected = self.measured.get(legend, []), self.expected.get(legend)
            if expected is None or len(values) != 1 or values[0] not in expected:
                problems.append(f"{self.title}, {legend!r}: expected {expected or 'no series'}, measured {values}")
        return problems

    def row(self) -> str:
        """Return a row of the Markdown table. Series that must be 0 are only counted."""
        shown = [legend for legend, value in self.expected.items() if value != ZERO]
        expected = [f"{legend} {self.expected[legend]}".strip() for legend in shown]
        measured = [show(self.measured[legend][0]) for legend in shown]
        if zeros := len(self.expected) - len(shown):
            expected.append(f"{zeros} series at 0")
            measured.append("0")
        return f"| {self.title} | {'; '.join(expected)} | {'; '.join(measured)} |"


def table(comparisons: list[Comparison]) -> str:
    return "\n".join(["| panel | expected | measured |", "|---|---|---|", *(one.row() for one in comparisons)])


def compare(
    prometheus: Prometheus, at: float, windows: dict[str, str], expected: dict[str, Series]
) -> list[Comparison]:
    """Evaluate every query with "All" selected for each variable. `windows` has Grafana's own variables."""
    variables = windows | {one["name"]: one.get("allValue", ".*") for one in DASHBOARD["templating"]["list"]}
    comparisons = []
    for panel in PANELS:
        measured: dict[str, list[float]] = {}
        for target in panel["targets"]:
            expression = _VARIABLE.sub(lambda match: variables[match[1] or match[2]], target["expr"])
            for series in prometheus.query(expression, at):
                measured.setdefault(_legend(target, series["metric"]), []).append(float(series["value"][1]))
        comparisons.append(Comparison(panel["title"], expected.get(panel["title"], {}), measured))
    removed = expected.keys() - {panel["title"] for panel in PANELS}
    return comparisons + [Comparison(title, expected[title], {}) for title in sorted(removed)]


def _legend(target: dict[str, Any], labels: dict[str, str]) -> str:
    """Return a series' legend without the group. In a table, that is its row and its column."""
    template = target["legendFormat"]
    if target.get("format") == "table":
        template = "{{name}} {{node}} " + template
    legend = re.sub(r"\{\{(\w+)\}\}", lambda match: labels.get(match[1], ""), template)
    return " ".join(legend.removeprefix("orders").removeprefix("/").split())
