"""Invariants that involve several members, and the history that is needed to check them.

`iteration.py` checks the invariants of a single member: its term and commit index never decrease, it sends only
what is durable, and it votes once per term.
"""

from collections.abc import Sequence
from functools import cache
from typing import NamedTuple

from coord._consensus.raft.roles import LEADER
from simulated.exhaustive.frozen import FrozenLog, Local, membership_at
from simulated.exhaustive.iteration import Iteration, log_end, log_term, require


class History(NamedTuple):
    """Past events that the current state does not show.

    It contains no names, so renaming members does not affect it.
    """

    #: For each entry ever committed: (its term, the term of the leader that committed it).
    committed: tuple[tuple[int, int], ...] = ()
    crashes: int = 0
    #: The number of committed entries when each read started.
    asked: tuple[int, ...] = ()


def check_group(iteration: Iteration, group: Sequence[Local], history: History, *, harm_only: bool) -> History:
    """Check the `group` that `iteration` has produced. Raise Violation, or return the updated history."""
    local = iteration.local
    if iteration.log_changed:
        for other in group:
            index = differ_at(local.core.log, other.core.log)
            require(not index, f"{local.name} and {other.name} share an entry at {index}, and differ before it")
    if iteration.won:
        for other in group:
            same = other.name != local.name and other.core.role == LEADER and other.core.term == local.core.term
            require(not same, f"{other.name} and {local.name} both lead term {local.core.term}")
    if iteration.before_crash is not None:
        history = _committed(iteration.before_crash, group, history, harm_only)
    if iteration.committed:
        history = _committed(local, group, history, harm_only)
    if iteration.won or iteration.committed or iteration.before_crash:
        for other in group:
            _leader_is_complete(other, history)
    if not harm_only:
        for to, term, index, held in iteration.acknowledged:
            _agrees(f"{local.name} acknowledges", group, to, term, index, held)
        for to, term, index, held in iteration.agreed:
            _agrees(f"{local.name} reports a matching log up to", group, to, term, index, held)
        for index in [*iteration.told, *(index for _, index in iteration.reads)]:
            require(
                index <= len(history.committed),
                f"a read uses index {index}, but the commit index is {len(history.committed)}",
            )
    for read, index in iteration.reads:
        asked = history.asked[read - 1]
        require(index >= asked, f"read {read} is answered as of {index}; {asked} was committed before the request")
    return history


def _committed(local: Local, group: Sequence[Local], history: History, harm_only: bool) -> History:
    """Check state machine safety and the conditions for a commit, and add the new entries to the history."""
    core, known = local.core, history.committed
    for index in range(1, min(core.commit, len(known)) + 1):
        term, was = log_term(core.log, index), known[index - 1][0]
        require(term == was, f"{local.name} commits {index} of term {term}; an entry of term {was} was committed there")
    if core.commit <= len(known):
        return history
    index = core.commit
    require(
        core.role == LEADER or index <= core.leader_persisted or harm_only,
        f"{local.name} is not the leader, but is the first to commit {index}",
    )
    term = log_term(core.log, index)
    require(
        term == core.term or harm_only,
        f"{local.name} is in term {core.term}, and commits {index} of term {term} by counting",
    )
    holders = [other.name for other in group if _same_up_to(other.disk.log, core.log, index)]
    # Scopes with changes have no proposals, so no later membership is appended before this entry commits.
    quorums = membership_at(core.log, index).quorums
    has_quorum = all(2 * len({*holders} & {*voters}) > len(voters) for voters in quorums)
    require(has_quorum or harm_only, f"{local.name} commits {index}, which only the disks of {holders} hold")
    new = [(log_term(core.log, place) or 0, core.term) for place in range(len(known) + 1, index + 1)]
    return history._replace(committed=(*known, *new))


def _leader_is_complete(local: Local, history: History) -> None:
    """Check that a leader has every entry committed up to its term. It may lack entries that newer terms committed."""
    core = local.core
    if core.role != LEADER:
        return
    for index, (term, committed_in) in enumerate(history.committed, start=1):
        held = log_term(core.log, index)
        require(
            committed_in > core.term or held == term,
            f"{local.name} leads term {core.term} with an entry of term {held} at {index}, "
            f"but term {committed_in} committed an entry of term {term} there",
        )


@cache
def differ_at(one: FrozenLog, other: FrozenLog) -> int:
    """Check the log matching property: logs with the same term at an index are identical up to that index.

    Return an index that violates it, or 0.
    """
    for index in range(min(log_end(one), log_end(other)), 0, -1):
        if log_term(one, index) == log_term(other, index):
            return 0 if _same_up_to(one, other, index) else index
    return 0


def _same_up_to(one: FrozenLog, other: FrozenLog, index: int) -> bool:
    short, long = _up_to(one, index), _up_to(other, index)
    return short == long and log_end(short) >= index


def _up_to(log: FrozenLog, index: int) -> FrozenLog:
    return tuple(batch for batch in log if batch[2] <= index)


def _agrees(says: str, group: Sequence[Local], to: str, term: int, index: int, held: int | None) -> None:
    """Check that the log of `to` has the same entry at `index`, if `to` still leads `term`."""
    for other in group:
        if other.name == to and other.core.role == LEADER and other.core.term == term:
            theirs = log_term(other.core.log, index)
            require(theirs == held, f"{says} {index} of term {held}; {to} has an entry of term {theirs} there")
