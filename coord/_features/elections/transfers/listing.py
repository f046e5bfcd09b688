"""Lists the leaders and candidates of the application's elections."""

import re
from typing import TypedDict

from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.names import ELECTION, election_lock, election_of_lock, is_planner_lock
from coord._consensus.wire.owner_names import shown
from coord._features.calls.caller import Caller
from coord._platform.clock import timestamp
from coord._reporting.failure_rows import read_failures
from coord.errors import AuthenticationError


class CandidateRow(TypedDict):
    owner: str
    request: int


class LeaderRow(TypedDict):
    owner: str
    token: int
    held_s: float


class ElectionRow(TypedDict):
    name: str
    leader: LeaderRow | None
    #: The waiting candidates, in the order in which they would be elected.
    candidates: list[CandidateRow]


def list_elections(caller: Caller, name: str | None, timeout: float) -> list[ElectionRow]:
    """Return the election `name`, or all elections, omitting those of shard sets. Blocks, and raises CoordError."""
    locks = caller.view.lock_names(ELECTION) if name is None else [election_lock(name)]
    rows = []
    for lock, facts in caller.view.locks([lock for lock in locks if not is_planner_lock(lock)], timeout):
        leader = None
        for hold in facts.holders:
            seconds = max(0, facts.time - hold.granted_at) / NANOSECONDS
            leader = LeaderRow(owner=hold.owner, token=hold.token, held_s=seconds)
        candidates = [CandidateRow(owner=one.owner, request=one.request) for one in facts.queue]
        if facts.permits:
            rows.append(ElectionRow(name=election_of_lock(lock), leader=leader, candidates=candidates))
    if name is None or not rows:
        # A candidate leaves the queue during its retry delay, and a lock without requests does not exist.
        vacant = _failing_elections(caller, timeout) - {row["name"] for row in rows}
        rows += [ElectionRow(name=one, leader=None, candidates=[]) for one in vacant if name in (None, one)]
    return sorted(rows, key=lambda row: row["name"])


def _failing_elections(caller: Caller, timeout: float) -> set[str]:
    try:
        failures = read_failures(caller.config_as_of(False, timeout))
    except AuthenticationError:  # the client may be allowed to read only the locks
        return set()
    now = timestamp() if caller.loop is None else caller.loop.wall_clock()
    names = [work.name for work, failure in failures.items() if work.kind == "election" and now < failure.recovers_at]
    return {name for name in names if not is_planner_lock(election_lock(name))}


def host_of(owner: str) -> str:
    """Return the host of a session's owner. A worker is named HOST-PID, and a member has the name of its host."""
    name = shown(owner)
    return name if name == owner else re.sub(r"-[0-9]+$", "", name)
