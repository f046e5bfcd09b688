"""Quorum arithmetic: pure functions over names. Sorting a handful of numbers is fast, and obviously right (trap 18).

While the voters change, two sets of them must agree: the smaller of their two values counts, and an election must be
won in both.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence, Set
from typing import TypeVar

WON, LOST, PENDING = "won", "lost", "pending"

Ordered = TypeVar("Ordered", int, float)
#: One set of voters, or two that must both agree; none of them empty.
Quorums = Sequence[Collection[str]]


def majority(count: int) -> int:
    """How many of `count` voters make a quorum."""
    return count // 2 + 1


def held_by_quorum(voters: Collection[str], value: Callable[[str], Ordered]) -> Ordered:
    """The largest v such that a majority of `voters` have a value of v or more."""
    ranked = sorted(map(value, voters))
    return ranked[-majority(len(ranked))]


def vote_result(voters: Collection[str], granted: Set[str], refused: Set[str]) -> str:
    """WON, LOST (a majority is no longer possible) or PENDING. Only the votes of `voters` count."""
    needed = majority(len(voters))
    if sum(name in granted for name in voters) >= needed:
        return WON
    if sum(name not in refused for name in voters) < needed:
        return LOST
    return PENDING


def held_by_all(quorums: Quorums, value: Callable[[str], Ordered]) -> Ordered:
    """The largest v such that in each of `quorums` a majority has a value of v or more."""
    if len(quorums) == 1:
        return held_by_quorum(quorums[0], value)
    return min(held_by_quorum(voters, value) for voters in quorums)


def joint_result(quorums: Quorums, granted: Set[str], refused: Set[str]) -> str:
    """WON when every one of `quorums` is won, LOST when any of them is lost, else PENDING."""
    results = {vote_result(voters, granted, refused) for voters in quorums}
    if LOST in results:
        return LOST
    return WON if results == {WON} else PENDING
