"""The decision rules of three-phase commit, implemented as Paxos with the transaction's participants as acceptors.

The transaction coordinator owns the first ballot and needs no promises for it. Only the coordinator may propose COMMIT
without having found it already accepted, and only after all participants have voted yes. A site that has voted yes
never decides because of a timeout.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from coord.machine.roster import is_majority
from coord.paxos import synod
from coord.paxos.synod import EMPTY, ZERO, Ballot, Cell, ballot_of

FIRST = ballot_of(0, 0, 1)
#: Phases of a site. The last two are also the values that are proposed.
ASKED, YES, NO, COMMIT, ABORT = b"asked", b"yes", b"no", b"committed", b"aborted"


class Site(NamedTuple):
    """The decision state that one participant keeps on disk."""

    phase: bytes = ASKED
    cell: Cell = EMPTY

    @property
    def is_decided(self) -> bool:
        return self.phase in (COMMIT, ABORT)


def vote(site: Site, yes: bool) -> Site | None:
    """Return the participant's new state after voting, or None if it is too late to vote."""
    return Site(YES if yes else NO, site.cell) if site.phase == ASKED and site.cell[0] <= FIRST else None


def promise(site: Site, ballot: Ballot) -> Site | None:
    """Return the participant's new state after promising `ballot`, or None if the ballot is rejected. A participant
    that has not voted yes aborts."""
    cell = synod.promise(site.cell, ballot)
    return None if cell is None else Site(ABORT if site.phase in (ASKED, NO) else site.phase, cell)


def accept(site: Site, ballot: Ballot, value: bytes) -> Site | None:
    cell = synod.accept(site.cell, (ballot, ballot, value, 0, b""))
    return None if cell is None else Site(site.phase, cell)


def learn(site: Site, outcome: bytes) -> Site:
    return site if site.is_decided else Site(outcome, site.cell)


def may_precommit(votes: Mapping[int, bytes], participants: Sequence[int]) -> bool:
    return all(votes.get(number) == YES for number in participants)


def choose(promises: Mapping[int, tuple[Ballot, bytes]], participants: Sequence[int]) -> bytes | None:
    """Return the value to propose, or None if there are too few promises. Each promise is (accepted ballot, value)."""
    if not is_majority(promises, participants):
        return None
    accepted, value = max(promises.values())
    return ABORT if accepted == ZERO else value
