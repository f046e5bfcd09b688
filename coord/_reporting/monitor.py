"""Checks a copy of the group's state for problems, logs those that last, and counts them for the metrics.

The process that runs a host's member writes the log. On PostgreSQL, the host's oldest process does. Its successor logs
a lasting problem again.
"""

import logging
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import islice

from coord._client.loop import Loop
from coord._logs.logs import Log
from coord._records.job_pause import last_pauses
from coord._records.timetable import UNSERVED
from coord._reporting.episodes import Episodes
from coord._reporting.facts import BackendName, Facts
from coord._reporting.failure_rows import read_cancelled_runs, read_failures, with_failures
from coord._reporting.group_facts import GroupFacts
from coord._reporting.indexed_state import IndexedState
from coord._reporting.job_index import job_summaries, latest_attempts
from coord._reporting.job_status import JobStatus, with_states
from coord._reporting.known_causes import known_causes, without_symptoms
from coord._reporting.problem_kinds import GROUP, KINDS, LISTED_MAX, MEMBER_KINDS, NOTICE, Problem, Subject
from coord._reporting.problems import find_problems
from coord._reporting.state_report import work_facts
from coord._reporting.survey_problems import clock_error

_log = Log("coord.health")

#: A problem is logged once it has lasted this many seconds, so that restarts and elections cause no warning.
LASTING_SECONDS = 30.0
#: The shortest interval between two checks of the application's work, and the share of a CPU that they may take.
_WORK_SECONDS = 10.0
_WORK_SHARE = 0.001
_WORK_SECONDS_MAX = 60.0
#: A start causes these kinds until the workers are up, so they do not count during the first `_WORK_SECONDS`. The other
#: kinds count immediately, because a job that keeps killing this process may never let it get that old.
_CAUSED_BY_START = "delayed", "unserved", "no candidate", "overdue"
#: The metric omits these kinds. `CoordProblem` would fire for the notice, as for any kind that its rule lacks.
_UNCOUNTED = "stale", "mixed candidates"


class ProblemLog:
    """Logs each lasting or intermittent problem once, and again when it clears."""

    def __init__(self, name: str) -> None:
        self._name = name
        #: By kind and subject.
        self._episodes: dict[tuple[str, Subject], Episodes] = {}
        self._logged: dict[tuple[str, Subject], Problem] = {}

    def update(self, problems: Sequence[Problem], now: float, *, knows_members: bool = True) -> None:
        """Compare `problems` with the previous list. `knows_members` is false without the leader's assessment."""
        current = {(problem.kind, problem.subject): problem for problem in problems}
        troubled = {problem.subject for problem in problems if _is_from_leader(problem)}
        present = set(current)
        for key, problem in self._logged.items():
            # A member's problem has not cleared if it is merely unknown here, or has turned into another one.
            if _is_from_leader(problem) and (not knows_members or problem.subject in troubled):
                present.add(key)
        for key in present | self._episodes.keys():
            self._episodes.setdefault(key, Episodes()).update(key in present, now)
        for key, problem in list(self._logged.items()):
            if self._episodes[key].has_cleared(now):
                del self._logged[key]
                _log.log(
                    _level(problem),
                    "%s: problem cleared: %s: %s.",
                    self._name,
                    problem.kind,
                    problem.name,
                    kind=problem.kind,
                )
        for key, problem in current.items():
            has_room = len(self._logged) < LISTED_MAX
            if key not in self._logged and has_room and self._episodes[key].duration() >= LASTING_SECONDS:
                self._logged[key] = problem
                _log.log(_level(problem), "%s: problem: %s", self._name, str(problem), kind=problem.kind)
        self._episodes = {key: episodes for key, episodes in self._episodes.items() if episodes}


class ProblemMonitor:
    """A periodic task of a loop that has a copy of the state. It sends no messages."""

    def __init__(
        self,
        loop: Loop,
        group: str,
        copy: IndexedState,
        facts: Callable[[], GroupFacts] | None = None,
        is_reporter: Callable[[], bool] = lambda: True,
        write_error: Callable[[], str] = lambda: "",
    ) -> None:
        """`facts` is None if the group has no members. `is_reporter` selects one process on each host for the log."""
        self._loop = loop
        self._group = group
        self._copy = copy
        self._facts = facts
        self._backend: BackendName = "postgresql" if facts is None else "members"
        self._is_reporter = is_reporter
        self._write_error = write_error
        self._group_log = ProblemLog(loop.name)
        self._work_log = ProblemLog(loop.name)
        self._of_work: list[Problem] = []
        self._clock_error = 0.0
        self._work_due = loop.clock()
        self._settled_at = self._work_due + _WORK_SECONDS
        self._problems: list[Problem] = []
        self._count()

    def __call__(self) -> None:
        loop = self._loop
        now = loop.clock()
        if loop.engine.own.leaving or loop.engine.failure is not None:
            return
        members = None if self._facts is None else self._facts()
        write_error = self._write_error()
        is_unreachable = members is None and not loop.engine.can_send and not write_error
        unreachable = "This process cannot use the database." if is_unreachable else ""
        facts = Facts(
            group=self._group,
            backend=self._backend,
            members=members,
            unreachable=unreachable,
            write_error=write_error,
            is_own_write_error=True,
            failed_writes=loop.failed_writes.count,
        )
        if members is not None:
            self._clock_error = clock_error(members["survey"]["clocks"])
        # A check without the symptoms of a known cause would log the real problems of those kinds as cleared.
        if now >= self._work_due and loop.engine.can_send and not any(known_causes(facts)):
            self._check_work(now)
        elif now >= self._work_due:
            # Unlike the other problems from the last check, a grant delay expires by itself.
            self._of_work = [problem for problem in self._of_work if problem.kind != "delayed"]
        of_group = find_problems(facts)
        if (problems := of_group + without_symptoms(self._of_work, facts)) != self._problems:
            self._problems = problems
            self._count()
        # Every process already logs an outage of its database.
        if members is not None:
            self._group_log.update(of_group, now, knows_members=members["assessment"] is not None)

    def _count(self) -> None:
        counts = Counter(problem.kind for problem in self._problems)
        self._loop.engine.counters.problems = {kind: counts[kind] for kind in KINDS if kind not in _UNCOUNTED}

    def _check_work(self, now: float) -> None:
        # Elapsed time would include the waits for a CPU or the GIL, and so delay the checks on a busy machine.
        started = time.thread_time()
        try:
            self._of_work = self._find_work_problems()
        except Exception:
            # Every host reads the same state, so an error here would otherwise stop the whole group.
            _log.exception("%s: cannot check the jobs, elections and locks for problems. Retrying.", self._loop.name)
            self._work_due = now + _WORK_SECONDS_MAX
            return
        self._work_due = now + min(max(_WORK_SECONDS, (time.thread_time() - started) / _WORK_SHARE), _WORK_SECONDS_MAX)
        if now < self._settled_at:
            self._of_work = [problem for problem in self._of_work if problem.kind not in _CAUSED_BY_START]
            self._work_due = self._settled_at
        if self._is_reporter():
            self._work_log.update(self._of_work, now)

    def _find_work_problems(self) -> list[Problem]:
        copy = self._copy
        now = self._loop.wall_clock() - self._clock_error
        facts = replace(work_facts(copy), group=self._group, backend=self._backend, jobs=_indexed_jobs(copy, now))
        facts = replace(facts, cancelled_runs=read_cancelled_runs(copy.machine.store))
        return find_problems(with_failures(facts, read_failures(copy.machine.store), now))


def _indexed_jobs(copy: IndexedState, now: float) -> dict[str, JobStatus]:
    """Return the result of `list_jobs` from the indexes of the metrics, with only some attempts and workers."""
    index = copy.schedule_index
    summaries, schedules, pauses, sets = index.overview(job_summaries(copy, now), now)
    jobs = {summary.name: JobStatus(summary=summary) for summary in summaries}
    serving, unserved = index.serving(), index.serving(UNSERVED)
    jobs = with_states(jobs, last_pauses(pauses).values(), schedules, serving, now, sets.values(), unserved)
    # Only the latest attempt shows whether a failed run is retried. The log has no room for further jobs.
    for job in islice((job for job in jobs.values() if job.state == "failing"), LISTED_MAX):
        failed = next(iter(job.items.values()), job)
        if failed.summary is not None:
            failed.attempts = latest_attempts(copy.machine.store, failed.summary)
    return jobs


def _level(problem: Problem) -> int:
    return logging.INFO if problem.severity == NOTICE else logging.WARNING


def _is_from_leader(problem: Problem) -> bool:
    return problem.kind in MEMBER_KINDS and problem.scope == GROUP
