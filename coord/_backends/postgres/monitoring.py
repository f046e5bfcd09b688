"""The health checks, the status report and the metrics. They read this process's copy, and send no queries."""

from collections.abc import Container
from dataclasses import replace
from functools import partial
from typing import Any, cast

from coord._backends.metric_readers import WorkerReader, with_state
from coord._backends.postgres.engine import PostgresEngine
from coord._backends.postgres.state import TERM, LogState
from coord._client.loop import Loop
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.wire.owner_names import shown
from coord._coordinator.health import PROBE_SECONDS, Health
from coord._extensions.jobs.config_source import ConfigSource
from coord._extensions.jobs.history_cache import HistoryCache
from coord._features.calls.caller import Caller
from coord._platform.clock import timestamp
from coord._reporting.facts import report_fields
from coord._reporting.failure_rows import read_cancelled_runs, read_failures, with_failures
from coord._reporting.indexed_state import IndexedCopy
from coord._reporting.job_index import job_holders
from coord._reporting.problem_fields import problem_fields, status_fields
from coord._reporting.state_report import state_report, work_facts
from coord.errors import Unavailable
from coord.metrics.by_name import MetricsReading
from coord.metrics.families import Sample, client_sample


def stored_problems(
    group: str, state: LogState, idle: float, live: Container[str], write_error: str | None
) -> dict[str, Any]:
    """Return the result of `status_fields` for a state that was loaded without a session.

    `idle` is the seconds since the last write. `live` contains the owners whose sessions are not overdue. The others
    remain in the state until a running process expires them.
    """
    machine = state.machine
    now = machine.time + int(idle * NANOSECONDS)
    copy = IndexedCopy(machine, lambda: now, partial(state.election_ages, now))
    jobs = HistoryCache().list_jobs(ConfigSource(machine.store, partial(job_holders, copy)))
    for job in jobs.values():
        job.workers = [worker for worker in job.workers if worker in live]
        job.declared_by = [process for process in job.declared_by if process in live]
    owners = {shown(session.owner) for session in machine.sessions.values()}
    facts = replace(
        work_facts(copy),
        group=group,
        backend="postgresql",
        jobs=jobs,
        cancelled_runs=[run for run in read_cancelled_runs(machine.store) if run.by in live],
        owners=owners,
        write_error=write_error,
        lacks_old_vacancies=state.began_at_snapshot,
    )
    facts = with_failures(facts, read_failures(machine.store), timestamp())
    return status_fields(report_fields(facts) | problem_fields(facts))


class PostgresHealth(Health):
    _backend = "postgresql"

    def _why_not_ready(self, loop: Loop) -> str:
        engine = cast(PostgresEngine, loop.engine)
        return "" if engine.can_send else engine.problem

    def _why_not_leader(self, loop: Loop) -> str:
        return "a group in PostgreSQL has no Raft leader"

    def _make_report(self, loop: Loop) -> dict[str, Any]:
        report: dict[str, Any] = loop.call(lambda: self._build(cast(PostgresEngine, loop.engine)), PROBE_SECONDS)
        return report

    def _build(self, engine: PostgresEngine) -> dict[str, Any]:
        if not engine.can_send and not engine.write_error:
            raise Unavailable(f"PostgreSQL is unavailable: {engine.problem}")
        return {
            **state_report(engine.indexes, engine.counters),
            "write_error": engine.write_error,
            "node": self._caller.name,
            "role": "client",
            "term": TERM,
            "leader": None,
            "quorum_ok": True,
            "commit_index": engine.machine.applied_index,
            "members": [],
        }


class PostgresReader(WorkerReader):
    """Reads the metrics of a client, and those that a member derives from the replicated state."""

    def __init__(self, caller: Caller, loop: Loop) -> None:
        super().__init__(caller, loop)
        self._engine = cast(PostgresEngine, loop.engine)
        self._copy = self._engine.indexes

    def read(self) -> MetricsReading:
        # If the database rejects writes, each new connection works briefly, but no lease can be renewed.
        has_group = self._engine.can_send and not self._engine.write_error
        return with_state(super().read(), self._copy, self._loop, has_group=has_group)

    def _sample(self) -> Sample:
        sample, machine = client_sample(self.current_counters()), self._copy.machine
        # The alerts use this gauge to ignore outdated copies, and to detect that the group is unavailable.
        sample.gauges["coord_raft_has_leader",] = self._engine.can_send
        sample.gauges["coord_sessions",] = len(machine.sessions)
        sample.gauges["coord_config_keys",] = len(machine.store)
        return sample

    def _group_number(self) -> int:
        # A copy of a database, as for staging, keeps the group's number but begins its own epoch.
        number = super()._group_number()
        return number and number + self._copy.machine.token_base
