"""The queries of the Grafana dashboard, with their variables filled in."""

import json
import re

from coord.metrics.dashboard import ROWS, render

DASHBOARD = json.loads(render())

QUERIES = {
    (panel.title, query.legend): query.expression for row in ROWS.values() for panel in row for query in panel.queries
}


def interpolate(expression, window="30m", **selected):
    """Return `expression` as Grafana sends it. `selected` has a list of values for each variable that is not All."""
    for variable in DASHBOARD["templating"]["list"][1:]:
        values = [re.sub(r"[\\^$*+?.()|[\]{}/]", r"\\\g<0>", value) for value in selected.get(variable["name"], [])]
        pattern = f"({'|'.join(values)})" if values else variable["allValue"]
        expression = expression.replace(f"${{{variable['name']}:regex}}", pattern)
    return re.sub(r"\$__(range|interval|rate_interval)", window, expression)
