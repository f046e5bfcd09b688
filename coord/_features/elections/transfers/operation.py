"""Requests a transfer and waits for its result, for `coord election transfer` and the dashboard."""

import math
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple, Protocol

from coord._consensus.wire.owner_names import shown
from coord._features.elections.transfers.listing import CandidateRow, ElectionRow, LeaderRow, host_of
from coord._records.election_transfer import (
    REFUSED,
    REPLACED,
    REQUESTED,
    TRANSFERS,
    WITHDRAWN,
    Transfer,
    transfer_in,
    transfer_key,
)
from coord._records.update import Put, Update
from coord.errors import Conflict, CoordError, OutcomeUnknown

#: Seconds for a leader to accept or refuse. It responds from its background thread, without waiting for its work.
_ANSWER_SECONDS = 10.0
_POLL_SECONDS = 0.1

#: Returns a list that has the given election, if it exists.
type Lookup = Callable[[str], list[ElectionRow]]


class Store(Protocol):
    """Access to the config map, through a coordinator or a command's control connection. Methods block."""

    #: The exceptions that the methods raise if the group rejects a request or does not respond.
    errors: tuple[type[Exception], ...]

    def read(self, path: str, linearizable: bool) -> tuple[Any, int]:
        """Return the value and the revision of a config key, or `(None, 0)` if it is absent."""

    def commit(self, update: Update) -> None:
        """Commit `update`, or raise Conflict."""

    def clock(self) -> float:
        """Return the time on a monotonic clock."""

    def sleep(self, seconds: float) -> None: ...


class NoAnswer(CoordError):
    """The leader did not answer in time, and the request was withdrawn."""


class Handover(NamedTuple):
    name: str
    previous: str
    leader: str
    #: False if the requested candidate was already the leader.
    transferred: bool

    def describe(self) -> str:
        if self.transferred:
            return f"{self.leader} now leads election {self.name!r}, instead of {self.previous}."
        return f"{self.leader} already leads election {self.name!r}."


def transfer(
    store: Store, lookup: Lookup, name: str, to: str | None, seconds: float, token: str | None = None
) -> Handover:
    """Move the leadership to the process or host `to`, or to any other candidate. Blocks until the successor leads.

    Raises NoAnswer, OutcomeUnknown if the transfer is still in progress after `seconds`, or another CoordError.
    """
    store.read(TRANSFERS, True)  # a lagging member would list an earlier leader
    election = next(iter(lookup(name)), None)
    if election is None:
        raise CoordError(f"No process takes part in an election {name!r}. `coord election ls` lists the elections.")
    if (leader := election["leader"]) is None:
        raise CoordError(f"Election {name!r} has no leader at the moment. Nothing was changed. Try again later.")
    previous = shown(leader["owner"])
    if to is not None and _matches(leader["owner"], to):
        return Handover(name, previous, previous, transferred=False)
    if token not in (None, str(leader["token"])):  # the caller means the leadership with that token
        raise CoordError(
            f"The leader of election {name!r} has changed in the meantime, and is now {previous}. Nothing was changed."
        )
    chosen = _choose(election, leader, to)
    key = transfer_key(name, leader["token"])
    _request(store, key, name, Transfer(REQUESTED, chosen["owner"], chosen["request"], math.ceil(seconds)))
    try:
        result = _await_result(store, key, seconds)
    except KeyboardInterrupt:
        with suppress(*store.errors):
            _await_result(store, key, 0.0)  # withdraws the request, unless the leader has accepted it
        raise

    subject = f"The leader of election {name!r}, {previous},"
    if result is None:
        raise OutcomeUnknown(
            f"Election {name!r} was not transferred within {seconds:g} s. {_progress(lookup, name, leader)}"
        )
    if result.state == REFUSED:
        raise CoordError(f"{subject} refused the transfer, because {result.reason}. Nothing was changed.")
    if result.state == WITHDRAWN:
        raise NoAnswer(
            f"{subject} did not respond in time. The request was withdrawn, and nothing was changed. The leader may be "
            f"frozen, or lack the permission write={TRANSFERS}. Stop that process instead."
        )
    # The commands of one host share an owner, so only the request id distinguishes the successor from the old leader.
    is_reelected = result.owner == leader["owner"] and result.request != chosen["request"]
    if is_reelected or not _matches(result.owner, to or host_of(chosen["owner"])):
        raise CoordError(
            f"Election {name!r} is now led by {shown(result.owner)}, not by the chosen candidate "
            f"{shown(chosen['owner'])}. That candidate or the old leader left during the transfer."
        )
    return Handover(name, previous, shown(result.owner), transferred=True)


def _matches(owner: str, to: str | None) -> bool:
    return to in (None, shown(owner), host_of(owner))


def _choose(election: ElectionRow, leader: LeaderRow, to: str | None) -> CandidateRow:
    """Return the first matching candidate. Another host is preferred, because transfers usually precede maintenance."""
    if matching := [one for one in election["candidates"] if _matches(one["owner"], to)]:
        return min(matching, key=lambda one: host_of(one["owner"]) == host_of(leader["owner"]))
    names = ", ".join(shown(one["owner"]) for one in election["candidates"])
    missing = f"no candidate {to!r}. Its candidates are {names}" if names else "no candidate besides its leader"
    raise CoordError(f"Election {election['name']!r} has {missing}. Nothing was changed.")


def _request(store: Store, key: str, name: str, request: Transfer) -> None:
    value, revision = store.read(key, True)
    earlier = transfer_in(value)
    is_free = earlier is None or earlier.state in (REFUSED, WITHDRAWN)
    if not is_free or not _write(store, key, revision, request):
        raise CoordError(f"Another transfer of election {name!r} is in progress. Nothing was changed. Try again later.")


def _await_result(store: Store, key: str, seconds: float) -> Transfer | None:
    """Return the transfer once it is REFUSED, WITHDRAWN or REPLACED. Return None on timeout."""
    started = store.clock()
    while True:
        value, revision = store.read(key, True)
        current = transfer_in(value)
        waited = store.clock() - started
        if current is None or current.state in (REFUSED, WITHDRAWN, REPLACED):
            return current
        if current.state == REQUESTED and waited >= min(seconds, _ANSWER_SECONDS):
            _write(store, key, revision, current._replace(state=WITHDRAWN))
        elif waited >= seconds:
            return None
        else:
            store.sleep(_POLL_SECONDS)


def _write(store: Store, key: str, revision: int, transfer: Transfer) -> bool:
    with suppress(Conflict):
        store.commit(Update({key: revision}, [Put(key, transfer._asdict(), float(transfer.ttl))]))
        return True
    return False


def _progress(lookup: Lookup, name: str, old: LeaderRow) -> str:
    leader = next((election["leader"] for election in lookup(name)), None)
    if leader is None:
        return "It has no leader now. Check that its candidates are running."
    if leader["token"] == old["token"]:
        return f"The work of {shown(old['owner'])} has not stopped yet. The transfer continues when it does."
    return f"{shown(leader['owner'])} was elected, but has not confirmed that. It may be dead or frozen."
