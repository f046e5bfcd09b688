"""The Grafana dashboard for coord. It shows health first, then jobs, elections and locks, then Raft and disks.

The panels are plain data, from which `render` builds the JSON. `tests/real/metrics` evaluates every query.
"""

import itertools
import json
from typing import Any, NamedTuple

from coord.metrics.promql import (
    LAST_TURN,
    NOTICE_KINDS,
    election_has_leader,
    failing_keys,
    increase,
    per_group,
    per_job,
    per_node,
    per_schedule,
    quantile,
    replicated,
    stalled,
)


class PanelQuery(NamedTuple):
    #: The legend, which may contain labels such as {{node}}. In a table, the heading of the column.
    legend: str
    expression: str
    #: In a table, the column's field options, as Grafana names them.
    column: dict[str, Any] | None = None


class Panel(NamedTuple):
    title: str
    queries: tuple[PanelQuery, ...]
    #: As Grafana names them: "s", "bytes", "ops", "percentunit", "short", "dateTimeFromNow".
    unit: str = "short"
    #: "timeseries", or "bars" for events per interval. "stat" and "table" show values at the end of the time range.
    kind: str = "timeseries"
    #: In grid columns, of which the dashboard has 24.
    width: int = 8
    #: A stat panel turns red at or above this value.
    limit: float | None = None
    description: str = ""
    #: The heading of the column by which a table is sorted, in descending order.
    sort_by: str = ""
    #: Replaces `limit` if low values are bad: the panel is red below the first value, and orange below the second.
    minimums: tuple[float, float] | None = None


def _filter(*variables: str) -> str:
    # Grafana's default format does not escape double quotes in most versions. A raw string needs no escaping besides
    # that of the regular expression.
    return ",".join(f"{variable}=~`${{{variable}:regex}}`" for variable in variables)


_GROUP = _filter("namespace", "group")
_NODE = _filter("namespace", "group", "node")
_NAME = _filter("namespace", "group", "name")
_NODE_AND_NAME = _filter("namespace", "group", "node", "name")
_BY_GROUP, _BY_NODE, _BY_NAME = "{{group}}", "{{group}}/{{node}}", "{{group}}/{{name}}"
_RANGE, _INTERVAL, _RATE = "$__range", "$__interval", "$__rate_interval"
#: Prometheus's default scrape interval. Grafana assumes 15 s, and would choose windows with too few samples for a rate.
_MIN_STEP = "60s"


def _legend(labels: tuple[str, ...]) -> str:
    return " ".join((_BY_NODE, *(f"{{{{{label}}}}}" for label in labels)))


def _gauge(metric: str, *labels: str) -> tuple[PanelQuery, ...]:
    return (PanelQuery(_legend(labels), per_node(f"{metric}{{{_NODE}}}", *labels)),)


def _rate(metric: str, *labels: str, suffix: str = "") -> tuple[PanelQuery, ...]:
    return (PanelQuery(_legend(labels) + suffix, per_node(f"rate({metric}{{{_NODE}}}[{_RATE}])", *labels)),)


def _quantiles(title: str, histogram: str, width: int = 6) -> Panel:
    buckets = f"{histogram}_bucket{{{_NODE}}}"
    queries = (PanelQuery(f"{_BY_NODE} p{percent}", quantile(percent / 100, buckets, _RATE)) for percent in (50, 99))
    description = (
        "The median and the 99th percentile are estimated from the buckets of a histogram. The true value can be "
        "anywhere in the same bucket."
    )
    return Panel(f"{title}, estimated", tuple(queries), "s", width=width, description=description)


def _group_gauge(metric: str) -> tuple[PanelQuery, ...]:
    return (PanelQuery(_BY_GROUP, f"max by (group) ({metric}{{{_GROUP}}})"),)


def _stat(title: str, legend: str, expression: str, unit: str = "short", limit: float | None = None) -> Panel:
    return Panel(title, (PanelQuery(legend, expression),), unit, "stat", width=6, limit=limit)


def _bars(title: str, legend: str, expression: str, unit: str = "short") -> Panel:
    return Panel(title, (PanelQuery(legend, expression),), unit, "bars")


def _current(gauge: str) -> str:
    return per_group(f"{gauge}{{{_NODE_AND_NAME}}}", "name")


def _total(counter: str, window: str = _RANGE, result: str = "") -> str:
    selector = f'{_NODE_AND_NAME},result="{result}"' if result else _NODE_AND_NAME
    return f"sum by (group, name) ({increase(f'{counter}{{{selector}}}', window, 'name')})"


def _mean(summary: str) -> str:
    return f"{_total(f'{summary}_sum')} / ({_total(f'{summary}_count')} > 0)"


def _problems(kinds: str) -> tuple[PanelQuery, ...]:
    """Return a query for the problems that match the label filter `kinds`. A group without any has a single 0."""
    counts = f"coord_problem{{{_GROUP},{kinds}}}"
    expression = f"max by (group, kind) ({counts}) > 0 or on (group) max by (group) ({counts})"
    return (PanelQuery("{{group}} {{kind}}", expression),)


def _texts(texts: dict[int, str]) -> list[dict[str, Any]]:
    return [{"type": "value", "options": {str(value): {"text": text} for value, text in texts.items()}}]


def _thresholds(limit: float | None, below: str = "green", above: str = "red") -> dict[str, Any]:
    steps = [{"color": below, "value": None}, *([] if limit is None else [{"color": above, "value": limit}])]
    return {"mode": "absolute", "steps": steps}


def _panel_thresholds(panel: Panel) -> dict[str, Any]:
    if panel.minimums is None:
        return _thresholds(panel.limit)
    # Of several colours that start at the same value, only the last applies.
    colors = dict(zip((None, *panel.minimums), ("red", "orange", "green"), strict=True))
    return {"mode": "absolute", "steps": [{"color": color, "value": value} for value, color in colors.items()]}


_SECONDS = {"unit": "s"}
_COLORED = {"custom.cellOptions": {"type": "color-text"}}
_RED_FROM_ONE = {**_COLORED, "thresholds": _thresholds(1, below="text")}
_TIME_OR_NEVER = {"unit": "dateTimeFromNow", "mappings": _texts({0: "never"})}
_HOST_CLOCKS = "Dates come from the workers' clocks."
_LAST_SUCCESS = f"coord_job_last_success_timestamp_seconds{{{_NAME}}}"

_JOBS = Panel(
    "Jobs",
    (
        PanelQuery(
            "Last success",
            f"1000 * max by (group, name) ({_LAST_SUCCESS})",
            _TIME_OR_NEVER,
        ),
        PanelQuery(
            "Consecutive failures",
            per_job(f"coord_job_consecutive_failures{{{_NAME}}}", _LAST_SUCCESS),
            _RED_FROM_ONE,
        ),
        PanelQuery("Failing keys", failing_keys(f"coord_job_failing_keys{{{_NAME}}}"), _RED_FROM_ONE),
        PanelQuery("Paused for", f"max by (group, name) (coord_job_paused_seconds{{{_NAME}}})", _SECONDS),
        PanelQuery("Running", _current("coord_job_running")),
        PanelQuery("Succeeded", _total("coord_job_runs_total", result="succeeded")),
        PanelQuery("Failed", _total("coord_job_runs_total", result="failed"), _RED_FROM_ONE),
        PanelQuery("Mean duration", _mean("coord_job_duration_seconds"), _SECONDS),
    ),
    kind="table",
    width=15,
    sort_by="Consecutive failures",
    description="'Last success', 'Consecutive failures' and 'Failing keys' apply to the whole group. 'Succeeded', "
    "'Failed' and 'Mean duration' cover the runs that ended on the selected nodes in the time range. "
    f"{_HOST_CLOCKS}",
)
_OVERDUE = per_schedule("coord_schedule_overdue_seconds", f"{{{_NAME}}}")
_SCHEDULES = Panel(
    "Schedules",
    (
        PanelQuery(
            "Last success",
            f"1000 * max by (group, name) (coord_schedule_last_success_timestamp_seconds{{{_NAME}}})",
            _TIME_OR_NEVER,
        ),
        PanelQuery(
            "Next run",
            "1000 * " + per_schedule("coord_schedule_next_due_timestamp_seconds", f"{{{_NAME}}}"),
            {"unit": "dateTimeFromNow"},
        ),
        PanelQuery("Overdue", _OVERDUE, {**_SECONDS, **_COLORED, "thresholds": _thresholds(60, below="text")}),
    ),
    kind="table",
    width=15,
    sort_by="Overdue",
    description="'Next run' is the earliest due time whose run has not completed, so it is in the past while the job "
    "is running or overdue. 'Overdue' stays at 0 for up to one period while the first attempt is running. "
    f"{_HOST_CLOCKS}",
)
_ELECTIONS = Panel(
    "Elections",
    (
        PanelQuery(
            "Has leader",
            f"{per_node(f'coord_election_is_leader{{{_NAME}}}', 'name')} == 1 "
            f"or on (group, name) {election_has_leader(f'{{{_NAME}}}')}",
            {**_COLORED, "thresholds": _thresholds(1, "red", "green"), "mappings": _texts({0: "no", 1: "yes"})},
        ),
        PanelQuery("Leader changes", _total("coord_election_leader_changes_total")),
    ),
    kind="table",
    width=9,
    sort_by="Leader changes",
    description="'Node' is the current leader, if Prometheus scrapes that node. 'Leader changes' counts how often one "
    "of the selected nodes became the leader in the time range.",
)
_LOCKS = Panel(
    "Locks",
    (
        PanelQuery("Waiters", _current("coord_named_lock_waiters")),
        PanelQuery("Holders", _current("coord_named_lock_holders")),
        PanelQuery(
            "Oldest hold", f"max by (group, name) (coord_named_lock_oldest_hold_seconds{{{_NODE_AND_NAME}}})", _SECONDS
        ),
        PanelQuery("Acquired", _total("coord_named_lock_wait_seconds_count")),
        PanelQuery("Mean wait", _mean("coord_named_lock_wait_seconds"), _SECONDS),
        PanelQuery("Mean hold", _mean("coord_named_lock_hold_seconds"), _SECONDS),
        PanelQuery("Lost", _total("coord_named_lock_losses_total"), _RED_FROM_ONE),
    ),
    kind="table",
    width=24,
    sort_by="Waiters",
    description="'Waiters', 'Holders' and 'Oldest hold' are current values. The other columns cover the time range.",
)
_JOB_RUNS = tuple(
    PanelQuery(f"{_BY_NAME} {result}", _total("coord_job_runs_total", _INTERVAL, result))
    for result in ("succeeded", "failed")
)
_LOCKS_LOST = increase(f'coord_lock_losses_total{{{_NODE},reason!~"closed|stopped|revoked"}}', _RANGE, "reason")
_HOOK_ERRORS = increase(f"coord_hook_errors_total{{{_NODE}}}", _RANGE)
_WRITES = increase(f"coord_raft_proposals_total{{{_NODE}}}", _RANGE, "result")
_WRITES_GIVEN_UP = increase(f'coord_raft_proposals_total{{{_NODE},result="given_up"}}', _RANGE)
_MEMBER_ROLES = per_node(f'coord_raft_role{{{_GROUP},role!~"client|spare"}}')
_HOSTS = tuple(
    PanelQuery(f"{_BY_GROUP} {metric.rpartition('_')[2]}", f"max by (group) ({metric}{{{_GROUP}}})")
    for metric in ("coord_raft_voters", "coord_raft_learners", "coord_elastic_spares")
)
_SHARD_ITEMS = tuple(
    PanelQuery(f"{_BY_GROUP} {what}", f"max by (group) ({replicated(f'coord_shards_{what}{{{_GROUP}}}')})")
    for what in ("items", "unowned")
)
_ROLE_CHANGES = increase(f"coord_elastic_role_changes_total{{{_GROUP}}}", _INTERVAL, "role")
_STARTED_EMPTY = f"coord_elastic_started_empty_timestamp_seconds{{{_GROUP}}}"
#: A stalled member is omitted, because its last loop iteration is as old as its last contact.
_CONTACT_AGE = (
    per_node(f"clamp_min({LAST_TURN}{{{_GROUP}}} - coord_raft_leader_contact_timestamp_seconds{{{_GROUP}}}, 0)")
    + f" unless {stalled(f'{{{_GROUP}}}')}"
)
_NOTICES = "|".join(NOTICE_KINDS)
_PROBLEMS = _problems(f'kind!~"{_NOTICES}"')
_UP = f"coord_up{{{_GROUP}}}"
#: The series of a dead group vanish, and Grafana would omit that group. The fallbacks give it a 0 instead.
_REPORTING = f"{per_group(_UP)} or 0 * max by (group) (last_over_time({_UP}[{_RANGE}])) or on () vector(0)"

_COMMON_ROWS: dict[str, tuple[Panel, ...]] = {
    "Health": (
        Panel(
            "Reporting nodes",
            (PanelQuery(_BY_GROUP, _REPORTING),),
            kind="stat",
            width=6,
            minimums=(1, 1),
            description="Nodes that are running and that Prometheus can scrape. At 0, the other panels cannot show "
            "the group's problems. A group that has stopped stays listed while it has data in the time range.",
        ),
        Panel(
            "Problems",
            _PROBLEMS,
            kind="stat",
            width=12,
            limit=1,
            description="Run `coord status` to see each problem and its remedy.",
        ),
        Panel(
            "Notices",
            _problems(f'kind=~"{_NOTICES}"'),
            kind="stat",
            width=6,
            description="States that are deliberate or usually need no action.",
        ),
        Panel("Problems over time", _PROBLEMS, width=24),
    ),
    "Jobs, elections and locks": (
        _JOBS,
        _ELECTIONS,
        _LOCKS,
        Panel("Job runs", _JOB_RUNS, kind="bars"),
        _bars("Lock acquisitions", _BY_NAME, _total("coord_named_lock_wait_seconds_count", _INTERVAL)),
        _bars("Time spent waiting for locks", _BY_NAME, _total("coord_named_lock_wait_seconds_sum", _INTERVAL), "s"),
        _stat("Writes in the time range", _BY_GROUP, f"sum by (group) ({_WRITES})")._replace(width=5),
        _stat("Writes timed out", _BY_GROUP, f"sum by (group) ({_WRITES_GIVEN_UP})", limit=1)._replace(width=5),
        Panel(
            "Locks and leaderships lost, excluding killed holders",
            (PanelQuery(_BY_GROUP, f"sum by (group) ({_LOCKS_LOST})"),),
            kind="stat",
            limit=1,
            description="Each holder counts its own losses, which a killed process cannot do. The replacement of a "
            "killed leader appears under 'Leader changes'.",
        ),
        _stat("Election and shard errors", _BY_GROUP, f"sum by (group) ({_HOOK_ERRORS})", limit=1),
    ),
    "Schedules": (_SCHEDULES, Panel("Time overdue", (PanelQuery(_BY_NAME, _OVERDUE),), "s", width=9)),
    "Shards": (
        Panel("Shard items", _SHARD_ITEMS, width=6, description="Totals for all shard sets, as reported by members."),
        Panel("Items owned", _gauge("coord_shards_owned"), width=6),
        Panel("Items waited for", _gauge("coord_shards_waiting"), width=6),
        Panel(
            "Item moves",
            (PanelQuery(_BY_NODE, increase(f"coord_shards_moves_total{{{_NODE}}}", _INTERVAL)),),
            kind="bars",
            width=6,
            description="Number of items assigned to the node's processes, including initial assignments.",
        ),
    ),
    "Locks by node, writes, sessions and keys": (
        Panel("Locks and leaderships held", _gauge("coord_locks_held")),
        _quantiles("Lock wait time", "coord_lock_wait_seconds", width=8),
        _quantiles("Lock hold time", "coord_lock_hold_seconds", width=8),
        Panel("Writes", _rate("coord_raft_proposals_total", "result"), "ops", width=6),
        Panel("Pending writes", _gauge("coord_raft_proposals_pending"), width=6),
        Panel("Sessions", _group_gauge("coord_sessions"), width=6),
        Panel("Config keys", _group_gauge("coord_config_keys"), width=6),
    ),
}
#: These rows are collapsed, because a group on PostgreSQL or etcd has no members.
_MEMBER_ROWS: dict[str, tuple[Panel, ...]] = {
    "Raft health": (
        _stat("Raft leader", _BY_NODE, f"{per_node(f'coord_raft_is_leader{{{_GROUP}}}')} == 1"),
        _stat("Members running", _BY_GROUP, f"sum by (group) ({_MEMBER_ROLES})"),
        Panel(
            "Failure tolerance",
            _group_gauge("coord_raft_failure_tolerance"),
            kind="stat",
            width=6,
            minimums=(0, 1),
            description="The number of further members that may fail. At 0, the next failure stops the group, which "
            "is always the case for one or two members.",
        ),
        _stat(
            "Raft leader changes, last hour",
            _BY_GROUP,
            f"max by (group) (increase(coord_raft_leader_changes_total{{{_GROUP}}}[1h]))",
            limit=4,
        ),
        _stat("Time since contact with the Raft leader", _BY_NODE, _CONTACT_AGE, "s"),
        Panel("Role", (PanelQuery(_legend(("role",)), per_node(f"coord_raft_role{{{_NODE}}} == 1", "role")),), width=6),
        Panel("Term", _gauge("coord_raft_term"), width=6),
        Panel(
            "Raft elections",
            (PanelQuery(_BY_NODE, per_node(f"increase(coord_raft_elections_total{{{_NODE}}}[{_RATE}])")),),
            width=6,
        ),
    ),
    "Member load and latency": (
        _quantiles("Commit latency", "coord_raft_commit_seconds"),
        _quantiles("Background loop lag", "coord_loop_lag_seconds"),
        Panel("Background loop utilization", _rate("coord_loop_busy_seconds_total"), "percentunit", width=6),
        Panel("Clients", _gauge("coord_clients"), width=6),
    ),
    "Replication": (
        Panel("Entries behind, by peer", _gauge("coord_peer_lag_entries", "peer")),
        Panel("Round trip time, by peer", _gauge("coord_peer_round_trip_seconds", "peer"), "s"),
        Panel(
            "Committed entries not yet applied",
            (
                PanelQuery(
                    _BY_NODE, per_node(f"coord_raft_commit_index{{{_NODE}}} - coord_raft_applied_index{{{_NODE}}}")
                ),
            ),
        ),
        Panel("Messages sent", _rate("coord_messages_sent_total"), "ops"),
        Panel("Messages that could not be sent", _rate("coord_messages_unsent_total"), "ops"),
        Panel(
            "Messages rejected",
            _rate("coord_messages_rejected_total", "reason")
            + _rate("coord_transport_dropped_total", "reason", suffix=" (transport)")
            + _rate("coord_clients_shed_total", "reason", suffix=" (clients)"),
            "ops",
        ),
    ),
    "Elastic groups": (
        Panel("Voters, learners and spares", _HOSTS),
        _bars("Role changes", f"{_BY_GROUP} to {{{{role}}}}", f"sum by (group, role) ({_ROLE_CHANGES})"),
        Panel("Time until locks are granted", _group_gauge("coord_elastic_lock_wait_seconds"), "s"),
        _stat("Started empty", _BY_GROUP, f"1000 * max by (group) ({_STARTED_EMPTY} > 0)", "dateTimeFromNow"),
        _stat("Automatic recoveries", _BY_GROUP, f"max by (group) (coord_elastic_recoveries{{{_GROUP}}})", limit=1),
    ),
    "Disk": (
        _quantiles("Fsync latency", "coord_wal_fsync_seconds"),
        Panel("Log size", _gauge("coord_wal_size_bytes"), "bytes", width=6),
        Panel("Bytes written", _rate("coord_wal_written_bytes_total"), "Bps", width=6),
        Panel("Snapshots", _rate("coord_snapshots_total", "result"), "ops", width=6),
    ),
}
ROWS = _COMMON_ROWS | _MEMBER_ROWS
_SOURCE = {"type": "prometheus", "uid": "${datasource}"}
_HEIGHT = {"stat": 4, "timeseries": 7, "bars": 7, "table": 8}


def render() -> str:
    """Return the dashboard as JSON for Grafana to import."""
    panels: list[dict[str, Any]] = []
    ids = itertools.count(1)
    y = 0
    for title, row in ROWS.items():
        collapsed = title in _MEMBER_ROWS
        position = {"x": 0, "y": y, "w": 24, "h": 1}
        header = {"id": next(ids), "type": "row", "title": title, "gridPos": position, "collapsed": collapsed}
        content = []
        x, y, bottom = 0, y + 1, y + 1
        for panel in row:
            if x + panel.width > 24:
                x, y = 0, bottom
            position = {"x": x, "y": y, "w": panel.width, "h": _HEIGHT[panel.kind]}
            content.append({"id": next(ids), "gridPos": position, **_panel(panel)})
            x, bottom = x + panel.width, max(bottom, y + position["h"])
        y = bottom
        # Grafana expects the panels inside a collapsed row, but after an expanded row.
        panels += [{**header, "panels": content}] if collapsed else [header, *content]
    dashboard = {
        "title": "coord",
        "uid": "coord",
        "description": "Monitors coord's jobs, elections, locks and Raft groups. "
        "Generated by `coord monitoring dashboard`.",
        "schemaVersion": 38,
        "editable": True,
        "refresh": "1m",
        # A whole day, so that nightly jobs are included.
        "time": {"from": "now-24h", "to": "now"},
        "templating": {"list": _variables()},
        "panels": panels,
    }
    return json.dumps(dashboard, indent=1) + "\n"


def _panel(panel: Panel) -> dict[str, Any]:
    instant = panel.kind in ("stat", "table")
    targets: list[dict[str, Any]] = [
        {
            "refId": chr(ord("A") + number),
            "datasource": _SOURCE,
            "expr": query.expression,
            "legendFormat": query.legend,
            "format": "table" if panel.kind == "table" else "time_series",
            "instant": instant,
            "range": not instant,
            **({"interval": _MIN_STEP} if _RATE in query.expression else {}),
        }
        for number, query in enumerate(panel.queries)
    ]
    defaults = {"unit": panel.unit, "min": 0, "thresholds": _panel_thresholds(panel)}
    result: dict[str, Any] = {
        "type": panel.kind,
        "title": panel.title,
        "description": panel.description,
        "datasource": _SOURCE,
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "options": {"textMode": "value_and_name"} if panel.kind == "stat" else {},
        "targets": targets,
    }
    if panel.kind == "bars":
        defaults["custom"] = {"drawStyle": "bars", "fillOpacity": 80, "stacking": {"mode": "normal"}}
        result |= {"type": "timeseries", "interval": _MIN_STEP, "maxDataPoints": 150}
    elif panel.kind == "table":
        result["fieldConfig"]["overrides"] = [_override(query) for query in panel.queries]
        result["transformations"] = _join({f"Value #{target['refId']}": target["legendFormat"] for target in targets})
        result["options"] = {"sortBy": [{"displayName": panel.sort_by, "desc": True}]}
    return result


def _override(query: PanelQuery) -> dict[str, Any]:
    properties = [{"id": option, "value": value} for option, value in (query.column or {}).items()]
    return {"matcher": {"id": "byName", "options": query.legend}, "properties": properties}


def _join(values: dict[str, str]) -> list[dict[str, Any]]:
    """Return the transformations that join a table's queries on their labels. `values` maps fields to headings."""
    headings = {"group": "Group", "name": "Name", "node": "Node", **values}
    columns = {
        "excludeByName": {"Time": True},
        "indexByName": {field: index for index, field in enumerate(headings)},
        "renameByName": headings,
    }
    return [{"id": "merge", "options": {}}, {"id": "organize", "options": columns}]


def _variables() -> list[dict[str, Any]]:
    named = "coord_job_running|coord_election_leader_changes_total|coord_named_lock_holders"
    queries = {
        "namespace": "label_values(coord_up, namespace)",
        "group": f"label_values(coord_up{{{_filter('namespace')}}}, group)",
        "node": f"label_values(coord_up{{{_GROUP}}}, node)",
        "name": f'label_values({{__name__=~"{named}",{_GROUP}}}, name)',
    }
    common = {
        "type": "query",
        "datasource": _SOURCE,
        "refresh": 2,
        "sort": 1,
        "multi": True,
        "includeAll": True,
        # Grafana would otherwise list the values that existed when the page was loaded. (?s) includes line breaks.
        "allValue": "(?s).*",
        "current": {"text": "All", "value": "$__all"},
    }
    return [
        {"name": "datasource", "type": "datasource", "query": "prometheus", "label": "Prometheus"},
        *({"name": name, "label": name.capitalize(), "query": query, **common} for name, query in queries.items()),
    ]
