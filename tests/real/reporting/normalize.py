"""Replaces the parts of coord's output that differ between runs. The results are lines for the golden files."""

import json
import re

from prometheus_client.parser import text_string_to_metric_families

from real.reporting.sites import RARELY

_REPLACEMENTS = (
    (r"(?s)Traceback \(most recent call last\):.*?\n *(?=OSError)", "<traceback> "),
    (r"(ipc|postgresql|etcd)://\S+|(http://)?127\.0\.0\.1:\d+", "<address>"),
    (r"shop-\d+", "shop"),
    (r"\d{4}-\d\d-\d\d[ T][\d:.+%AB]+", "<time>"),
    (rf"\b{RARELY}\b", "<period>"),
    (r"\b[0-9a-f]{12,}\b|(?<=~)\w+", "<id>"),
    (r"\b\d+(\.\d+)? ?(s|min)\b", "<duration>"),
    (r"\b(commit|index|revision) \d+", r"\1 <int>"),
    # The columns MATCH, LAG and APPLIED.
    (r"(?<=yes) +\d+ +\d+ +\d+", "  <int>  <int>  <int>"),
    # The width of a column depends on the replaced values.
    (r"  +", "  "),
)
#: Only the type of these JSON fields is compared.
_VARYING = re.compile(
    r"(applied|commit|last|match)_index|revision|token|epoch|incarnation|served|dropped|turns|lag|lag_counts|loop_lag"
    r"|age|state_age|ago|held|waited|seconds|(held|idle|silent)_s|last_contact|silence|answered"
)
#: The order of these JSON lists depends on random ids or on background threads.
_UNORDERED = "sessions", "schedules", "serves"
#: The metrics that describe the application's work. The others count messages, writes and the like.
_WORK_METRICS = re.compile(r"coord_(job_|schedule_|election_|named_lock_|shards_|problem|unserved_work|locks_held)")
_TIMESTAMP_MIN = 1e9


def text(output):
    for pattern, replacement in _REPLACEMENTS:
        output = re.sub(pattern, replacement, output)
    return output


def json_text(output):
    """Return one line for each field and each row. Fields are sorted, because their order has no meaning."""
    data = _value(json.loads(output))
    if isinstance(data, list):
        return "\n".join(map(json.dumps, data))
    lines = []
    for field, value in data.items():
        if value and isinstance(value, list) and isinstance(value[0], dict):
            lines += [f"{field}:", *(f"  {json.dumps(row)}" for row in value)]
        else:
            lines.append(f"{field}: {json.dumps(value)}")
    return "\n".join(lines)


def metrics(page):
    """Return one line for each exported family, with its type and labels, and with its values if it describes work."""
    lines = []
    for family in text_string_to_metric_families(page):
        if not family.samples:
            continue
        labels = sorted({label for sample in family.samples for label in sample.labels})
        line = f"{family.name} {family.type} {{{','.join(labels)}}}"
        if _WORK_METRICS.match(family.name):
            samples = [sample for sample in family.samples if not sample.name.endswith(("_bucket", "_sum"))]
            line += " " + ", ".join(sorted(map(_sample, samples)))
        lines.append(line.rstrip())
    return "\n".join(sorted(lines))


def _value(value, field=""):
    if value is not None and _VARYING.fullmatch(field):
        return f"<{type(value).__name__}>"
    if isinstance(value, dict):
        return {name: _value(value[name], name) for name in sorted(value)}
    if isinstance(value, list):
        # `coord ls` shows all keys.
        rows = [_value(row) for row in (value[:1] if field == "keys" else value)]
        return sorted(rows, key=json.dumps) if field in _UNORDERED else rows
    if isinstance(value, str):
        return text(value)
    if isinstance(value, float) and value > _TIMESTAMP_MIN:
        return "<time>"
    return "<period>" if value == RARELY else value


def _sample(sample):
    labels = "/".join(value for label, value in sorted(sample.labels.items()) if label not in ("group", "node"))
    value = f"{sample.value:g}"
    if sample.value and sample.name.endswith("_seconds"):
        value = "<time>" if sample.value > _TIMESTAMP_MIN else "<duration>"
    return f"{labels}={value}" if labels else value
