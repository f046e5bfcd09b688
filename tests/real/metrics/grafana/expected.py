"""The series that each panel must show after the scenario, by title and legend.

Only coord can count its messages, syncs and loop iterations. For those panels the reference is the difference between
Prometheus's first and last sample, and the scenario sets a minimum.
"""

import math
import time
from bisect import bisect_left
from collections import Counter
from dataclasses import dataclass

from coord._client.counters import BOUNDS, LONG_BOUNDS
from real.metrics.grafana import scenario
from real.metrics.grafana.cluster import NODES, WORKERS, GunicornCluster
from real.metrics.grafana.ledger import ONE, ZERO, Ledger, Range, exactly
from real.metrics.grafana.samples import Samples
from real.metrics.grafana.worker import JOBS
from real.metrics.grafana.workload import WRITES, State

Series = dict[str, Range]
#: Marks a panel that must be empty. Any other empty expectation is a bug in the test.
NO_SERIES: Series = {}

_RUNS = "coord_job_runs_total"
_WAIT, _HOLD = "coord_named_lock_wait_seconds", "coord_named_lock_hold_seconds"
_MILLISECONDS = exactly(1000)
_POSITIVE = 1e-9
_ANY = Range(0, math.inf)


@dataclass
class Expected:
    cluster: GunicornCluster
    samples: Samples
    state: State
    #: The whole run, and the part of it in the last `$__interval`.
    ledger: Ledger
    last_interval: Ledger
    #: The evaluation time, and `$__rate_interval` in seconds, which covers the whole run.
    at: float
    rate_interval: float

    def __post_init__(self) -> None:
        self._extrapolation = self.samples.extrapolation(self.at)
        #: When the samples that are current at `at` were read. Prometheus scrapes once a second.
        self._scraped = Range(self.at - 2, time.time())

    def panels(self) -> dict[str, Series]:
        application = self._problems() | self._application() | self._schedules() | self._shards()
        return application | self._raft() | self._elastic() | self._throughput() | self._resources()

    def _problems(self) -> dict[str, Series]:
        """Return the highest stored count of each kind, because the members check for problems at different times."""
        counts: Counter[str] = Counter()
        for series in self.samples.prometheus.query("coord_problem", self.at):
            counts |= Counter({series["metric"]["kind"]: int(series["value"][1])})
        problems = {kind: exactly(count) for kind, count in counts.items()} or {"": ZERO}
        reporting = {"Reporting nodes": {"": exactly(len(NODES))}}
        return reporting | {"Problems": problems, "Notices": {"": ZERO}, "Problems over time": problems}

    def _application(self) -> dict[str, Series]:
        total, recent = self.ledger.total, self.last_interval.total
        return {
            "Jobs": self._jobs(),
            "Elections": self._elections(),
            "Locks": self._locks(),
            "Job runs": {
                f"{name} {result}": recent(_RUNS, name=name, result=result)
                for name in JOBS
                for result in ("succeeded", "failed")
            },
            "Lock acquisitions": {name: recent(f"{_WAIT}_count", name=name) for name in scenario.LOCKS},
            "Time spent waiting for locks": {name: recent(f"{_WAIT}_sum", name=name) for name in scenario.LOCKS},
            "Writes in the time range": {"": total(WRITES)},
            "Writes timed out": {"": total(WRITES, result="given_up")},
            "Locks and leaderships lost, excluding killed holders": {"": total("coord_lock_losses_total")},
            "Election and shard errors": {"": total("coord_hook_errors_total")},
        }

    def _jobs(self) -> Series:
        series = {}
        for name in JOBS:
            series[f"{name} Last success"] = self.state.last_success.get(name, ZERO) * _MILLISECONDS
            series[f"{name} Consecutive failures"] = exactly(self.state.consecutive_failures[name])
            series[f"{name} Running"] = exactly(name in self.state.running)
            series[f"{name} Succeeded"] = self.ledger.total(_RUNS, name=name, result="succeeded")
            series[f"{name} Failed"] = self.ledger.total(_RUNS, name=name, result="failed")
            series |= self._mean(f"{name} Mean duration", "coord_job_duration_seconds", name)
        return series

    def _schedules(self) -> dict[str, Series]:
        table, overdue = {}, {}
        # A member publishes its gauges every 2 s.
        published = Range(self._scraped.low - 3, self._scraped.high)
        for name, due in self.state.next_due.items():
            overdue[name] = published - exactly(due) if due < self.at else ZERO
            table[f"{name} Last success"] = self.state.last_success[name] * _MILLISECONDS
            table[f"{name} Next run"] = exactly(due) * _MILLISECONDS
            table[f"{name} Overdue"] = overdue[name]
        return {"Schedules": table, "Time overdue": overdue}

    def _shards(self) -> dict[str, Series]:
        """The scenario has no shards, so its other locks must not count. See `../test_shard_metrics.py`."""
        by_node = dict.fromkeys(("Items owned", "Items waited for", "Item moves"), dict.fromkeys(NODES, ZERO))
        return {"Shard items": {"items": ZERO, "unowned": ZERO}, **by_node}

    def _elections(self) -> Series:
        series = {}
        for name in scenario.ELECTIONS:
            leader = self.state.leaders.get(name)
            series |= {f"{name} {leader.worker.node} Has leader": ONE} if leader else {f"{name} Has leader": ZERO}
            series[f"{name} Leader changes"] = self.ledger.total("coord_election_leader_changes_total", name=name)
        return series

    def _locks(self) -> Series:
        series = {}
        for name, queue in self.state.locks.items():
            series[f"{name} Waiters"] = exactly(len(queue[1:]))
            series[f"{name} Holders"] = exactly(len(queue[:1]))
            series[f"{name} Oldest hold"] = self._scraped - queue[0].granted if queue else ZERO
            series[f"{name} Acquired"] = self.ledger.total(f"{_WAIT}_count", name=name)
            series |= self._mean(f"{name} Mean wait", _WAIT, name) | self._mean(f"{name} Mean hold", _HOLD, name)
            series[f"{name} Lost"] = self.ledger.total("coord_named_lock_losses_total", name=name)
        return series

    def _raft(self) -> dict[str, Series]:
        status = self.cluster.status()
        leader, term = status["leader"], status["term"]
        followers = [node for node in NODES if node != leader]
        # An overloaded machine causes further elections, but a member campaigns at most once in each term.
        changes = Range(len(scenario.RAFT_LEADERS) - 1, term) * self._extrapolation
        elections = self._counted("coord_raft_elections_total", Range(1, term))
        return {
            "Raft leader": {leader: ONE},
            "Members running": {"": exactly(3)},
            "Failure tolerance": {"": ONE},
            "Raft leader changes, last hour": {"": changes},
            "Time since contact with the Raft leader": dict.fromkeys(NODES, Range(0, 3)),
            "Role": {f"{leader} leader": ONE} | {f"{node} follower": ONE for node in followers},
            "Term": dict.fromkeys(NODES, exactly(term)),
            "Raft elections": elections,
            "Entries behind, by peer": {f"{node} {peer}": ZERO for node in NODES for peer in NODES if peer != node},
            "Round trip time, by peer": {f"{leader} {peer}": Range(_POSITIVE, 3) for peer in followers},
            "Committed entries not yet applied": dict.fromkeys(NODES, ZERO),
        }

    def _elastic(self) -> dict[str, Series]:
        """The group has fixed peers, so its members report none of the gauges of elastic groups."""
        return {
            "Voters, learners and spares": {"voters": exactly(len(NODES)), "learners": ZERO},
            "Role changes": {f"to {role}": ZERO for role in ("voter", "learner", "removed")},
            **dict.fromkeys(("Time until locks are granted", "Started empty", "Automatic recoveries"), NO_SERIES),
        }

    def _throughput(self) -> dict[str, Series]:
        large = scenario.LARGE_WRITES * scenario.LARGE_BYTES
        writes = {
            f"{node} {result}": self.ledger.total(WRITES, node=node, result=result) * self._extrapolation
            for node in NODES
            for result in ("answered", "given_up")
        }
        snapshots = {
            f"{node} {result}": exactly(result == "taken") * self._extrapolation
            for node in NODES
            for result in ("taken", "installed", "failed")
        }
        increases = {
            "Writes": writes,
            "Background loop utilization": self._counted(
                "coord_loop_busy_seconds_total", Range(_POSITIVE, self.rate_interval)
            ),
            "Messages sent": self._counted("coord_messages_sent_total", Range(1, math.inf)),
            "Messages that could not be sent": self._counted("coord_messages_unsent_total"),
            "Messages rejected": self._counted("coord_messages_rejected_total")
            | self._counted("coord_transport_dropped_total", suffix=" (transport)")
            | self._counted("coord_clients_shed_total", suffix=" (clients)"),
            "Bytes written": self._counted("coord_wal_written_bytes_total", Range(large, math.inf)),
            "Snapshots": snapshots,
        }
        seconds = exactly(self.rate_interval)
        return {title: {key: value / seconds for key, value in series.items()} for title, series in increases.items()}

    def _resources(self) -> dict[str, Series]:
        state = self.state
        holds = [
            *(queue[0] for queue in state.locks.values() if queue),
            *state.running.values(),
            *state.leaders.values(),
        ]
        held = Counter(request.worker.node for request in holds)
        # With --preload, gunicorn's master is a client too. Each member has a session of its own.
        clients = WORKERS + self.cluster.preload
        # "requests", "value", a record for each run, each job's pointer to its newest record, the timetables, and
        # the list of served schedules of the one worker that has any.
        keys = exactly(3 + len(state.running) + len(JOBS) + len(state.next_due)) + self.ledger.total(_RUNS)
        keys += self.ledger.total("coord_hook_errors_total")  # each under coord/failures/
        return {
            "Pending writes": dict.fromkeys(NODES, ZERO),
            "Locks and leaderships held": {node: exactly(held[node]) for node in NODES},
            "Sessions": {"": exactly(len(NODES) * (clients + 1))},
            "Clients": dict.fromkeys(NODES, exactly(clients)),
            "Config keys": {"": keys},
            "Log size": {node: exactly(self.cluster.log_bytes(node)) for node in NODES},
            "Lock wait time, estimated": self._recorded_quantiles("coord_lock_wait_seconds"),
            "Lock hold time, estimated": self._recorded_quantiles("coord_lock_hold_seconds"),
            "Commit latency, estimated": self._counted_quantiles("coord_raft_commit_seconds"),
            "Background loop lag, estimated": self._counted_quantiles("coord_loop_lag_seconds"),
            "Fsync latency, estimated": self._counted_quantiles("coord_wal_fsync_seconds"),
        }

    def _mean(self, legend: str, summary: str, name: str) -> Series:
        count = self.ledger.total(f"{summary}_count", name=name)
        return {legend: self.ledger.total(f"{summary}_sum", name=name) / count} if count.low else {}

    def _counted(self, metric: str, limits: Range = _ANY, suffix: str = "") -> Series:
        """Return the increase of a counter according to its samples. Outside of `limits`, the range is empty."""
        increases = self.samples.increases(metric, self.at)
        assert {key[0] for key in increases} == set(NODES), f"{metric} is missing on a node: {increases}"
        return {
            " ".join(key) + suffix: Range(max(value, limits.low), min(value, limits.high)) * self._extrapolation
            for key, value in increases.items()
        }

    def _recorded_quantiles(self, histogram: str) -> Series:
        series = {}
        for node in NODES:
            durations = [entry.amount for entry in self.ledger.select(f"{histogram}_sum", node=node)]
            series |= _quantiles(node, durations, LONG_BOUNDS)
        return series

    def _counted_quantiles(self, histogram: str) -> Series:
        series, increases = {}, self.samples.increases(f"{histogram}_bucket", self.at)
        for node in NODES:
            durations: list[Range] = []
            for bound, count in sorted((float(le), count) for (one, le), count in increases.items() if one == node):
                durations += [exactly(bound)] * (int(count) - len(durations))
            # Prometheus extrapolates a bucket less if it starts near 0. That shifts ranks, even into a bucket that has
            # only observations from before the first scrape.
            highest = self.samples.highest_bucket(histogram, node, self.at)
            series |= _quantiles(node, durations, BOUNDS, self._extrapolation.high, highest)
        return series


def _quantiles(
    node: str, durations: list[Range], bounds: tuple[float, ...], error: float = 1, highest: float = math.inf
) -> Series:
    """Return the buckets that may hold the median and the 99th percentile.

    error: the factor by which ranks may be off. highest: the value for ranks beyond the last duration.
    """
    edges = (_POSITIVE, *bounds, bounds[-1])
    lows, highs = sorted(one.low for one in durations), [*sorted(one.high for one in durations), highest]
    series = {}
    for percent in (50, 99) if durations else ():
        rank = len(durations) * percent / 100
        low, high = lows[math.ceil(rank / error) - 1], highs[min(int(rank * error), len(highs) - 1)]
        series[f"{node} p{percent}"] = Range(edges[bisect_left(bounds, low)], edges[bisect_left(bounds, high) + 1])
    return series
