"""Health checks and the status report of a coordinator, used by probes and the dashboard.

They return promptly even if the background thread hangs or the group is down. `coord.metrics.http` serves them, and
`coord._member.report` builds the report.
"""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from coord._client.remote.lock_probe import LockProbe
from coord._consensus.raft.roles import LEADER
from coord._extensions.dashboard.job_cache import JOB_CACHE, Listing
from coord._extensions.dashboard.job_rows import job_details, job_row
from coord._features.calls.caller import Caller
from coord._features.elections.local_leader import LocalHost, ReadHolders, why_not_elected
from coord._features.problem import Problem
from coord._features.usage import guesses
from coord._lifecycle.lifecycle import State
from coord._member.replica import Replica, member_of
from coord._member.status import OLD_SECONDS
from coord._platform.clock import clock, timestamp
from coord._reporting.facts import BackendName, facts_in, report_fields
from coord._reporting.failure_rows import with_failures
from coord._reporting.group_facts import GroupFacts
from coord._reporting.member_problems import cannot_commit, why_no_commit
from coord._reporting.problem_fields import problem_fields
from coord._reporting.redaction import redacted_reason, redacted_report
from coord._reporting.survey_problems import clock_error
from coord.errors import CoordError, Unavailable
from coord.transports.zeromq import ZeroMQTransport

if TYPE_CHECKING:
    from coord._client.loop import Loop
    from coord._features.calls.remote_view import RemoteView

#: How long a probe waits for the loop or for a client's attached member, in seconds.
PROBE_SECONDS = 1.0
#: A loop that has not started an iteration for this many seconds after a call is considered stuck, not just starved.
_STUCK_SECONDS = 30.0
#: The minimum interval between two new reports, regardless of the number of readers.
_REPORT_SECONDS = 0.5


class Health(ABC):
    """The health checks of one coordinator.

    Each check returns within about a second. The result is "" on success, and otherwise the reason for the failure, as
    in `if reason := health.why_not_ready(): ...`.
    """

    _backend: BackendName = "members"

    def __init__(self, caller: Caller, group: str, host: Callable[[], LocalHost] = LocalHost) -> None:
        self._caller = caller
        self._group = group
        self._host = host
        #: The cached report and its creation time.
        self._report: dict[str, Any] = {}
        self._reported_at = float("-inf")

    if not TYPE_CHECKING:  # a type checker would accept every name
        __getattr__ = guesses.health_attribute

    def why_not_alive(self) -> str:
        """Return why the background thread is not responsive, or "" if it is. On a failure, restart the process.

        The check also passes before and during startup, and does not depend on the rest of the group.
        """
        loop = self._caller.loop
        if loop is None or self._is_starting:
            return ""
        try:
            loop.call(_nothing, PROBE_SECONDS)
        except Unavailable as error:
            return str(error) if loop.clock() - loop.engine.now > _STUCK_SECONDS else ""
        except CoordError as error:
            return str(error)
        return ""

    def why_not_ready(self) -> str:
        """Return why this process cannot use its group, or "" if it can."""
        return self._check_on_loop(lambda loop: self._why_not_ready(loop) or str(loop.local.own.refusal or ""))

    def why_not_raft_leader(self) -> str:
        """Return why this coordinator's member is not the group's Raft leader, or "" if it is.

        The Raft leader is unrelated to your elections. For those, use `Election.is_leader`.
        """
        return self._check_on_loop(self._why_not_leader)

    def _elected(self, election: str) -> str:
        """Check that a process of this host leads `election`."""
        try:
            loop = self._fully_started()
            return why_not_elected(self._caller, loop, self._host(), election, PROBE_SECONDS, self._other_members(loop))
        except CoordError as error:
            return str(error)

    def _other_members(self, loop: Loop) -> ReadHolders | None:
        """Return a way to ask the other members, if this process's own view cannot confirm anything now."""
        return None  # a client switches to another member by itself

    def report(self) -> str:
        """Return the data for the admin page as JSON.

        The page lists and searches up to 10,000 jobs. Other tables have at most 200 rows, or fewer if the report
        would exceed `max_frame_bytes`. The locks of shard items are not listed. A spare returns the report of the
        member that it is attached to. `keys` and `key_count` omit coord's own keys, which `own_key_count` counts.

        `age` is the age of the report in seconds. `problem` explains why the report could not be refreshed.
        `problems` lists what needs attention in the group, worst first.

        Unlike the `metrics=` port, the result contains error messages and the names of config keys.
        """
        return json.dumps(self._overview(PROBE_SECONDS))

    def problems(self) -> list[Problem]:
        """Return the `problems` of `report`: up to 50, worst first. An outage is a problem, and raises no error."""
        return [Problem(**row) for row in self._overview(PROBE_SECONDS)["problems"]]

    def _page_report(self, redact: bool) -> str:
        """Return the content of `report.json`."""
        return json.dumps(self._overview(PROBE_SECONDS, redact=redact, tracebacks=not redact))

    def _overview(self, seconds: float, *, redact: bool = False, tracebacks: bool = False) -> dict[str, Any]:
        """Return the report with its problems. Waits up to `seconds` for the jobs."""
        report, listing, problem = self._with_jobs(seconds, redact)
        if redact:
            report = redacted_report(report)
        facts = replace(facts_in(report), stale=problem, unserved=self._caller.serving.unserved)
        if (loop := self._caller.loop) is not None:
            facts = replace(facts, failed_writes=loop.failed_writes.count)
        if listing is not None:
            facts = replace(facts, jobs=listing.jobs, cancelled_runs=listing.cancelled_runs)
            # An outdated listing must not look like a recovery, so its own time applies.
            facts = with_failures(facts, listing.failures, listing.now, tracebacks=tracebacks)
        return report | report_fields(facts) | problem_fields(facts)

    def _jobs_report(self, redact: bool) -> str:
        """Return the content of `jobs.json`."""
        _, listing, problem = self._with_jobs(PROBE_SECONDS, redact)
        fields = json.dumps({**_freshness(listing, problem), "job_count": len(listing.jobs) if listing else 0})
        return f'{fields[:-1]}, "jobs": {listing.rows if listing else "[]"}}}'

    def _job_report(self, name: str, redact: bool) -> str | None:
        """Return the content of `job.json`, or None if there is no such job. Raises Unavailable if that is unknown."""
        _, listing, problem = self._with_jobs(PROBE_SECONDS, redact)
        if listing is None or (job := listing.jobs.get(name)) is None:
            if problem:
                raise Unavailable(problem)
            return None
        details = job_details(job, listing.now, tracebacks=not redact)
        return json.dumps({**job_row(name, job, listing.now), **_freshness(listing, problem), **details})

    def _with_jobs(self, seconds: float, redact: bool) -> tuple[dict[str, Any], Listing | None, str]:
        """Return the report, the latest listing of the jobs, and the reason why that listing is outdated or "".

        redact: return the listing and the reason for a viewer without a login.
        """
        deadline, report, cache = clock() + seconds, self._cached_report(), JOB_CACHE.get(self._caller)
        listing, problem = cache.listing, report["problem"]
        if not problem:
            facts = facts_in(report)
            # The clock of a member on another machine says nothing about this one.
            is_local = facts.members is not None and self._caller.view.local_member() == facts.members["member"]
            cache.clock_error = clock_error(facts.members["survey"]["clocks"]) if facts.members and is_local else 0.0
            try:
                listing, failure = cache.get(self._caller, max(0.0, deadline - clock()))
            except Unavailable as error:
                failure = str(error)
            problem = facts.why_outdated or failure
        if redact:
            return report, listing and listing.redacted, redacted_reason(problem)
        return report, listing, problem

    def _cached_report(self) -> dict[str, Any]:
        problem, now = "", clock()
        if now - self._reported_at >= _REPORT_SECONDS:
            try:
                self._report = self._make_report(self._started())
                self._reported_at = now
            except CoordError as error:
                problem = str(error)
        age = round(max(0.0, now - self._reported_at), 3) if self._report else None
        return {"group": self._group, "backend": self._backend, **self._report, "age": age, "problem": problem}

    @property
    def _is_starting(self) -> bool:
        return self._caller.lifecycle.state is State.STARTING

    def _started(self) -> Loop:
        """Return the event loop, or raise Unavailable if it has not started.

        Unlike `Caller.running_loop`, this never blocks to start a lazy coordinator.
        """
        loop = self._caller.loop
        if loop is None or (self._is_starting and not loop.has_engine):
            # A forked worker may get no requests, and so make no calls, until it is ready.
            self._caller.lifecycle.attach_soon()
            raise Unavailable(f"{self._caller.name!r} is not started")
        loop.check()
        return loop

    def _fully_started(self) -> Loop:
        """Like `_started`, but also raise while the start waits for the group, because a read would wait with it."""
        loop = self._started()
        if not self._caller.has_started:
            reason = self._check_on_loop(self._why_not_ready) or "it is connecting to its group"
            raise Unavailable(f"{self._caller.name!r} is still starting: {reason}")
        return loop

    def _check_on_loop(self, why_not: Callable[[Loop], str]) -> str:
        try:
            loop = self._started()
            found: str = loop.call(lambda: why_not(loop), PROBE_SECONDS)
        except CoordError as error:
            return str(error)
        return found

    # -- on the loop's thread

    @abstractmethod
    def _why_not_ready(self, loop: Loop) -> str: ...

    @abstractmethod
    def _why_not_leader(self, loop: Loop) -> str: ...

    # -- on the caller's thread

    @abstractmethod
    def _make_report(self, loop: Loop) -> dict[str, Any]: ...


class MemberHealth(Health):
    def __init__(
        self, caller: Caller, group: str, host: Callable[[], LocalHost] = LocalHost, probe: LockProbe | None = None
    ) -> None:
        super().__init__(caller, group, host)
        self._probe = probe

    def _other_members(self, loop: Loop) -> ReadHolders | None:
        replica = member_of(loop)
        # The addresses of the test kit's members do not exist.
        if self._probe is None or not isinstance(loop.network, ZeroMQTransport) or replica.status.can_confirm_reads():
            return None
        members = [row.address for row in replica.status.members() if row.name != replica.core.name and row.address]
        addresses = [*members, *replica.discovery.member_addresses()]
        group_number = replica.identity.group_number or replica.discovery.found_group
        return partial(self._probe.holders, addresses, group_number) if addresses else None

    def _why_not_ready(self, loop: Loop) -> str:
        replica = member_of(loop)
        if 0 < replica.options.max_clients <= len(replica.service.clients):
            return f"the member cannot accept clients: it has reached max_clients={replica.options.max_clients}"
        return why_not_accepting(loop) or why_not_ready(replica) or _why_stuck(replica.status.facts())

    def _why_not_leader(self, loop: Loop) -> str:
        replica = member_of(loop)
        if replica.core.role == LEADER:
            return "" if replica.status.has_leader() else "there is no quorum"
        return f"{replica.core.leader} leads" if replica.core.leader else "this member knows of no Raft leader"

    def _make_report(self, loop: Loop) -> dict[str, Any]:
        report: dict[str, Any] = loop.call(lambda: member_of(loop).report.build(), PROBE_SECONDS)
        return report


class ClientHealth(Health):
    """The health checks of a client. With `coord.open`, `why_not_raft_leader` refers to the host's shared member."""

    def __init__(
        self, caller: Caller, group: str, view: Callable[[], RemoteView], host: Callable[[], LocalHost]
    ) -> None:
        """Create the health checks.

        `view` is a function that returns the running client's view. `host` is a function too, because the name of this
        host's member may be chosen at the start.
        """
        super().__init__(caller, group, host)
        self._view = view

    def why_not_ready(self) -> str:
        deadline = clock() + PROBE_SECONDS
        if reason := super().why_not_ready():
            return reason
        try:
            return _why_stuck(self._view().group_facts(max(0.0, deadline - clock()) / 2))
        except CoordError:
            return ""  # a member that is merely slow must not take its clients out of service

    def _why_not_ready(self, loop: Loop) -> str:
        connection = self._view().remote.connection
        if reason := connection.selector.why_not_ready():
            return reason
        if connection.selector.attached_address is None:
            return connection.selector.report() or "the client is not attached to a member"
        return "" if connection.leader else f"{connection.member_name} has no known Raft leader"

    def _why_not_leader(self, loop: Loop) -> str:
        leader = self._view().remote.connection.leader
        if leader and leader == self._host().member:
            return ""
        return f"{leader} leads" if leader else "this client knows of no Raft leader"

    def _make_report(self, loop: Loop) -> dict[str, Any]:
        report: dict[str, Any] = json.loads(self._view().query("report", timeout=PROBE_SECONDS).value)
        return report


class WorkerHealth(ClientHealth):
    """The health checks of a `coord.open` worker.

    The worker is not ready while its host's member cannot accept new workers. In an elastic group, that member must
    also be ready itself, unless the host is a spare.
    """

    def why_not_ready(self) -> str:
        try:
            self._started()
            view = self._view()
            if view.local_member() == self._host().member and (
                reason := view.query("readiness", timeout=PROBE_SECONDS).value
            ):
                return str(reason)
        except CoordError as error:
            return str(error)
        return super().why_not_ready()


def overview_of(health: Health, seconds: float) -> dict[str, Any]:
    """Return the content of `Health.report`, but wait up to `seconds` for the jobs to be read."""
    return health._overview(seconds)


def why_not_accepting(loop: Loop) -> str:
    """Return the reason why a member cannot accept connections, or "" if it can."""
    reason = loop.network.why_not_listening()
    return reason and f"the member cannot accept connections: {reason}"


def why_not_ready(replica: Replica) -> str:
    """Return the reason why a member is not ready, or "" if it is ready.

    A spare is always ready, because its workers use the group's members.
    """
    if replica.elastic is not None:
        if replica.discovery.spare:
            return ""
        if reason := replica.elastic.why():
            return reason
    if not replica.status.has_leader():
        if replica.core.role == LEADER:
            return "there is no quorum"
        refusal = replica.refusals.reason or next(iter(replica.refusals.from_other_groups.values()), "")
        return f"this member knows of no Raft leader; {refusal}" if refusal else "this member knows of no Raft leader"
    age = replica.status.age(replica.now)
    if age <= OLD_SECONDS:
        return ""
    if error := replica.status.leader_connection_error():
        return f"the member is not up to date, because {error}"
    return f"the member's state is {age:.0f} s old" if age < float("inf") else "the member is catching up"


def _why_stuck(facts: GroupFacts) -> str:
    return why_no_commit(facts) if cannot_commit(facts) else ""


def _freshness(listing: Listing | None, problem: str) -> dict[str, Any]:
    now = timestamp() - (listing.clock_error if listing else 0.0)
    return {"age": listing and round(clock() - listing.read_at, 3), "problem": problem, "now": now}


def _nothing() -> None:
    """Do nothing. Running this function on the loop proves that the loop is responsive."""
