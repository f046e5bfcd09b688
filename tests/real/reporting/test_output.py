"""Compares the status, the listings, the dashboard's data and the metrics of a group with golden files.

The group has jobs, elections, shards and locks in many states.
Scripts and alerts depend on this output. After an intended change, run
`pytest tests/real/reporting/test_output.py --rewrite` and review the diff.
"""

import difflib
import re
import time
from functools import partial
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry, generate_latest

from real.dashboard.viewer import Viewer, patient_actions  # noqa: F401
from real.reporting import normalize
from real.reporting.eventful import populate
from real.reporting.sites import BACKENDS, EMBEDDED, set_thresholds
from support.waiting import LONG_WAIT, until

GOLDEN = Path(__file__).with_name("golden")
COMMANDS = (
    "status",
    "job ls",
    "job show charge",
    "job show cleanup",
    "job show reports",
    "job show reports --item broken",
    "once ls",
    "lock ls",
    "election ls",
    "shards ls",
    "session ls",
)
PAGES = "report.json", "jobs.json", "job.json?name=charge", "job.json?name=reports"
#: Replaces a section in the files of the other backends, so that those files show only the differences.
AS_EMBEDDED = "(as in embedded.txt)"
#: Longer than any report or metric is cached.
SETTLE_SECONDS = 6.0


def views_of(site, web, registry):
    """Return, by heading, the functions that read the normalized output."""
    viewer = Viewer.of(web)

    def command(line):
        done = site.run(*line.split())
        if done.returncode:
            return f"exit code {done.returncode}: {normalize.text(done.stderr)}".rstrip()
        return (normalize.json_text if line.endswith("json") else normalize.text)(done.stdout).rstrip()

    def page(path):
        response = viewer.client.get(path)
        return normalize.json_text(response.text) if response.is_success else f"HTTP {response.status_code}"

    lines = [line + form for line in COMMANDS for form in ("", " -o json")]
    return {
        **{f"coord {line}": partial(command, line) for line in [*lines, "ls coord/", "ls"]},
        **{f"GET /{path}": partial(page, path) for path in PAGES},
        "metrics": lambda: normalize.metrics(generate_latest(registry).decode()),
    }


def read_golden(backend):
    _, *parts = re.split(r"(?m)^=== (.*)\n", (GOLDEN / f"{backend}.txt").read_text(encoding="utf-8"))
    sections = zip(parts[::2], map(str.rstrip, parts[1::2]), strict=True)
    return {heading: read_golden(EMBEDDED)[heading] if body == AS_EMBEDDED else body for heading, body in sections}


def write_golden(backend, views):
    readings = [None]

    def has_settled():
        readings.append({heading: read() for heading, read in views.items()})
        return readings[-1] == readings[-2]

    until(has_settled, "output that no longer changes", interval=SETTLE_SECONDS)
    common = {} if backend == EMBEDDED else read_golden(EMBEDDED)
    sections = [
        f"=== {heading}\n{AS_EMBEDDED if body == common.get(heading) else body}\n"
        for heading, body in readings[-1].items()
    ]
    (GOLDEN / f"{backend}.txt").write_text("\n".join(sections), encoding="utf-8")


def difference(heading, golden, found):
    return "\n".join(difflib.unified_diff(golden.splitlines(), found.splitlines(), heading, "found", n=0, lineterm=""))


@pytest.mark.parametrize("backend", BACKENDS)
def test_the_output_matches_the_golden_file(site, rewrite, monkeypatch):
    # On a busy machine, the awaited lock would become a problem, and some metrics would be a minute old.
    set_thresholds(
        monkeypatch, LONG_WAIT_SECONDS=3600.0, _WORK_SECONDS=0.5, _WORK_SECONDS_MAX=0.5, _LISTING_SECONDS=0.5
    )
    registry = CollectorRegistry()
    web = site.join("web", registry)
    populate(site, web, site.join("worker"))
    views = views_of(site, web, registry)
    if rewrite:
        write_golden(site.backend, views)
    golden = read_golden(site.backend)
    assert list(golden) == list(views)

    # Reports are cached, and may time out on a busy machine, so each view is read until it has matched once.
    deadline = time.monotonic() + LONG_WAIT
    closest = {}
    while views and time.monotonic() < deadline:
        for heading, read in list(views.items()):
            if found := difference(heading, golden[heading], read()):
                closest[heading] = min(found, closest.get(heading, found), key=len)
            else:
                del views[heading]
        time.sleep(0.5 if views else 0)
    if views:
        pytest.fail("\n\n".join(closest[heading] for heading in views), pytrace=False)
