"""Pure functions for quorum arithmetic. They simply sort the voters' values, which is fast enough and easy to verify
(pitfall 18).

During joint consensus, both sets of voters must agree. The smaller of their two values applies, and an election must be
won in both sets.
"""

from collections.abc import Callable, Collection, Sequence, Set

WON, LOST, PENDING = "won", "lost", "pending"

#: One set of voters, or two sets that must both agree. No set is empty.
type Quorums = Sequence[Collection[str]]


def majority(count: int) -> int:
    """Return the quorum size for `count` voters."""
    return count // 2 + 1


def held_by_quorum[Ordered: (int, float)](voters: Collection[str], value: Callable[[str], Ordered]) -> Ordered:
    """Return the largest v such that a majority of `voters` have a value of at least v."""
    ranked = sorted(map(value, voters))
    return ranked[-majority(len(ranked))]


def vote_result(voters: Collection[str], granted: Set[str], refused: Set[str]) -> str:
    """Return WON, LOST (a majority is no longer possible) or PENDING. Only the votes of `voters` count."""
    needed = majority(len(voters))
    if sum(name in granted for name in voters) >= needed:
        return WON
    if sum(name not in refused for name in voters) < needed:
        return LOST
    return PENDING


def held_by_all[Ordered: (int, float)](quorums: Quorums, value: Callable[[str], Ordered]) -> Ordered:
    """Return the highest value that a majority has reached in every voter set of `quorums`."""
    if len(quorums) == 1:
        return held_by_quorum(quorums[0], value)
    return min(held_by_quorum(voters, value) for voters in quorums)


def joint_result(quorums: Quorums, granted: Set[str], refused: Set[str]) -> str:
    """Return WON if the vote is won in every voter set in `quorums`, LOST if it is lost in any set, and PENDING
    otherwise."""
    results = {vote_result(voters, granted, refused) for voters in quorums}
    if LOST in results:
        return LOST
    return WON if results == {WON} else PENDING
