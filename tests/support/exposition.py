"""Parses a metrics page, and waits for values on it."""

import time
import urllib.request
from collections import Counter
from http.client import HTTPException

from prometheus_client.parser import text_string_to_metric_families

from support.waiting import MAX_WAIT

WRITES = "coord_raft_proposals_total{result=answered}"


class Page(dict):
    """The values of coord's series by `family{label=value,...}`, with sorted labels other than `group` and `node`.

    Fails if a family or a series appears twice, or if the page has several nodes and `node` does not select one.
    """

    def __init__(self, text, node=None):
        declared = Counter(line.split()[2] for line in text.split("\n") if line.startswith("# TYPE "))
        assert [family for family, count in declared.items() if count > 1] == [], "duplicated families"
        #: The values of the label `node`, including those that were not selected.
        self.nodes = set()
        #: The series that must never decrease.
        self.counters = {}
        self._samples = []
        for family in text_string_to_metric_families(text):
            for sample in family.samples:
                if sample.name.startswith("coord_") and "node" in sample.labels:
                    self.nodes.add(sample.labels["node"])
                    if node in (None, sample.labels["node"]):
                        self._add(sample, family.type)

    def by_name(self, family):
        """Return the values of `family` by the label `name`, summed over its other labels."""
        values = {}
        for sample in self._samples:
            if sample.name == family:
                values[sample.labels["name"]] = values.get(sample.labels["name"], 0) + sample.value
        return values

    def decreases(self, earlier):
        """Return the counters of the page `earlier` that are lower or missing here, with both values."""
        return {key: (old, self.get(key)) for key, old in earlier.counters.items() if not self.get(key, -1) >= old}

    def _add(self, sample, kind):
        labels = [
            f"{label}={value}" for label, value in sorted(sample.labels.items()) if label not in ("group", "node")
        ]
        key = f"{sample.name}{{{','.join(labels)}}}" if labels else sample.name
        assert key not in self, f"{key} appears twice"
        self[key] = sample.value
        self._samples.append(sample)
        if kind != "gauge":
            self.counters[key] = sample.value


def fetch(url):
    """Return the text of a page, or "" while no process serves it."""
    try:
        with urllib.request.urlopen(url, timeout=MAX_WAIT) as response:
            return response.read().decode()
    except OSError, HTTPException:
        return ""


def await_values(scrape, expected):
    """Return the first page from `scrape()` that has the `expected` values. None stands for an absent series, and a
    function for any value that it accepts."""
    deadline, pause = time.monotonic() + MAX_WAIT, 0.05
    while True:
        page = scrape()
        wrong = {key: (page.get(key), value) for key, value in expected.items() if not _matches(page.get(key), value)}
        if not wrong:
            return page
        assert time.monotonic() < deadline, f"found and expected: {wrong}"
        time.sleep(pause)
        pause = min(2 * pause, 0.4)  # scraping and parsing are CPU-intensive


def above(limit):
    """Return an expectation for `await_values`."""
    return lambda value: value > limit


def _matches(found, expected):
    return found is not None and expected(found) if callable(expected) else found == expected
