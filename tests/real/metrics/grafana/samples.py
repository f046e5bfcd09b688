"""Checks on the samples that Prometheus has stored, without the dashboard's queries."""

import time
from collections.abc import Callable
from itertools import pairwise

from coord._platform.clock import clock
from real.metrics.grafana.ledger import Ledger, Range
from real.metrics.prometheus import Prometheus
from support.waiting import MAX_WAIT

_COUNTERS = "coord_.*_(total|count|sum|bucket)"


class Samples:
    def __init__(self, prometheus: Prometheus, targets: dict[str, str]) -> None:
        """targets: the node behind each target."""
        self.prometheus, self._targets = prometheus, targets

    def wait(self, find_problems: Callable[[float], list[str]]) -> float:
        """Return a time after this call at which all targets were up and `find_problems(time)` is empty."""
        checked, deadline = time.time(), clock() + MAX_WAIT
        problems = ["Prometheus has not scraped all targets."]
        while problems:
            assert clock() < deadline, "\n".join(problems)
            time.sleep(0.1)
            # A scrape in flight will be stored under its start time. So the samples are complete only up to `at`.
            scraped = [float(one["value"][1]) for one in self.prometheus.query("timestamp(up)")]
            if len(scraped) == len(self._targets) and (at := min(scraped)) > checked:
                checked = at
                if len(self.prometheus.query("up == 1", at)) == len(self._targets):
                    problems = find_problems(at)
        return checked

    def members_without_leader(self, at: float) -> list[str]:
        ready = {one["metric"]["instance"] for one in self.prometheus.query("coord_raft_has_leader == 1", at)}
        return [f"{target} shows no member with a leader." for target in self._targets.keys() - ready]

    def wrong_counters(self, ledger: Ledger, at: float) -> list[str]:
        """Compare each target's counters with the ledger. A series that the ledger lacks must be 0."""
        problems = []
        for metric in sorted({entry.metric for entry in ledger.entries}):
            for target, node in self._targets.items():
                found = self.prometheus.query(f'{metric}{{instance="{target}"}}', at)
                shown = {_own_labels(one["metric"]): float(one["value"][1]) for one in found}
                recorded = {_own_labels(one.labels) for one in ledger.select(metric, node=node)}
                for labels in sorted(shown.keys() | recorded):
                    expected = ledger.total(metric, **dict(labels))
                    if labels not in shown or shown[labels] not in expected or ("node", node) not in labels:
                        problems.append(f"{metric}{dict(labels)} at {target}: {shown.get(labels)}, not {expected}")
        return problems

    def extrapolation(self, at: float) -> Range:
        """Return the factor by which `increase()` over the whole run may exceed the real increase.

        Prometheus extends the slope between the first and the last sample by at most 1.1 average intervals each way.
        """
        (fewest,) = self.prometheus.query("min(count_over_time(coord_raft_proposals_total[1h]))", at)
        return Range(1, 1 + 2.2 / (float(fewest["value"][1]) - 1))

    def increases(self, metric: str, at: float) -> dict[tuple[str, ...], float]:
        """Return each series' last sample minus its first, by node and the values of its other labels."""
        increases: dict[tuple[str, ...], float] = {}
        for one in self.prometheus.query(f"{metric}[1h]", at):
            labels = dict(_own_labels(one["metric"]))
            key = (labels.pop("node"), *labels.values())
            increases[key] = max(increases.get(key, 0), float(one["values"][-1][1]) - float(one["values"][0][1]))
        return increases

    def highest_bucket(self, histogram: str, node: str, at: float) -> float:
        """Return the upper bound of the highest bucket that has ever had an observation."""
        complete = f'{histogram}_bucket{{node="{node}"}} == ignoring (le) group_left {histogram}_count'
        return min(float(one["metric"]["le"]) for one in self.prometheus.query(complete, at))

    def check_no_counter_decreased(self) -> int:
        """Return the number of samples checked."""
        found = self.prometheus.query(f'{{__name__=~"{_COUNTERS}"}}[1h]')
        assert {one["metric"]["instance"] for one in found} == self._targets.keys()
        decreases = [
            f"{one['metric']}: {earlier} to {later}"
            for one in found
            for earlier, later in pairwise(one["values"])
            if float(later[1]) < float(earlier[1])
        ]
        assert not decreases, "Counters decreased:\n" + "\n".join(decreases)
        return sum(len(one["values"]) for one in found)


def _own_labels(labels: dict[str, str]) -> tuple[tuple[str, str], ...]:
    return tuple(sorted(item for item in labels.items() if item[0] not in ("__name__", "job", "instance", "group")))
