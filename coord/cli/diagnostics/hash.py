"""`coord hash`: checks that all replicas have the same state.

Each member reports its state hash through the log, at the indexes where all members take snapshots, so any running
member knows the hashes of all members. A member that is queried directly also reports the hash of its current state.

`coord._consensus.machine.digests` computes the hashes, and `coord._member.divergence` handles a member whose state has
diverged.
"""

import argparse
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from coord._backends.control.errors import FAILED, NO_QUORUM, OK, USAGE, CommandError
from coord.cli.flags import add_node_arguments, add_timeout
from coord.cli.output import complain, print_json, printable, table
from coord.cli.subparsers import Subparsers
lazy from coord._backends.control.client import ControlClient, Unreachable
lazy from coord._consensus.raft.quorum import majority
lazy from coord._platform.clock import clock
lazy from coord.cli.connection.selection import selected

DIVERGED, NOT_COMPARABLE = FAILED, NO_QUORUM
#: Seconds between queries while the members' indexes differ.
_PAUSE_SECONDS = 0.1

#: Maps each log index to the state hashes that members reported for it, by member name.
type Hashes = dict[int, dict[str, str]]


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser(
        "hash",
        help="check that the members have the same state hash",
        description="Compare the members' state hashes at the same log index. Querying one member is enough to compare "
        "the hashes that all members reported at recent snapshots. If you select several members by repeating "
        "--data-dir or --control, their current states are compared too.",
        epilog="exit codes: 0 all members match, 1 members have diverged, 3 some members cannot be compared",
    )
    add_node_arguments(parser, several=True)
    add_timeout(parser)
    parser.set_defaults(func=compare)


def compare(args: argparse.Namespace) -> int:
    deadline = clock() + args.timeout
    connectors = selected(args).connectors()
    hashes: Hashes = {}
    complained: set[int] = set()
    while True:
        replies = _query(connectors, args.timeout, complained)
        for reply in replies:
            _gather(hashes, reply)
        best = max(replies, key=lambda reply: int(reply["applied_index"]))
        members, voters = list(best["members"]), list(best["voters"])
        odd = diverged_members(hashes, voters)
        missing = [] if odd else not_compared(hashes, members)
        if odd or not missing or len(connectors) == 1 or clock() >= deadline:
            break
        # States are comparable only at the same index, so poll until all members report the same index. In an idle
        # group that happens quickly.
        time.sleep(min(_PAUSE_SECONDS, max(0.0, deadline - clock())))
    code = DIVERGED if odd else NOT_COMPARABLE if missing else OK
    _show(args, best, hashes, odd, missing, code)
    return code


def _query(
    connectors: Sequence[Callable[[], ControlClient]], timeout: float, complained: set[int]
) -> list[dict[str, Any]]:
    """Return the replies of all reachable members.

    Raises CommandError if no member is reachable, or if the members belong to different groups.
    """
    replies, problem = [], None
    for number, connect in enumerate(connectors):
        try:
            with connect() as client:
                replies.append(client.call("hash", timeout))
        except Unreachable as error:
            problem = error
            if len(connectors) > 1 and number not in complained:
                complained.add(number)
                complain(error)
    if not replies:
        assert problem is not None
        raise problem
    groups = {(reply["group"], reply["cluster_id"]) for reply in replies}
    if len(groups) > 1:
        raise CommandError(
            f"These members belong to different groups: {', '.join(sorted(name for name, _ in groups))}", USAGE
        )
    return replies


def _gather(hashes: Hashes, reply: Mapping[str, Any]) -> None:
    hashes.setdefault(reply["applied_index"], {})[reply["name"]] = reply["state_hash"]
    for index, reported in reply["reports"]:
        hashes.setdefault(index, {}).update(reported)


def diverged_members(hashes: Hashes, voters: Sequence[str]) -> dict[str, int]:
    """Return the members whose hash differs from the hash reported by a majority of the voters.

    Each member is mapped to the last index at which its hash differs.

    If no hash has a majority at an index, all members that reported a hash there count as diverged.
    """
    odd: dict[str, int] = {}
    for index, reported in sorted(hashes.items()):
        values = set(reported.values())
        if len(values) < 2:
            continue
        backing = {value: sum(reported.get(voter) == value for voter in voters) for value in values}
        right = [value for value in values if backing[value] >= majority(len(voters))]
        odd.update({name: index for name, value in reported.items() if value not in right})
    return odd


def not_compared(hashes: Hashes, members: Sequence[str]) -> list[str]:
    """Return the members whose hashes could not be compared with the others.

    These are the members outside the largest set of mutually comparable members.

    Two members are comparable if both reported a hash at the same index, or if a chain of such pairs links them.
    """
    if len(members) == 1:
        return []
    together: list[set[str]] = []
    for reported in hashes.values():
        joined = set(reported)
        disjoint = [others for others in together if not others & joined]
        together = [*disjoint, joined.union(*(others for others in together if others & joined))]
    largest = max(together, key=lambda others: len(others & set(members)), default=set())
    return [name for name in members if name not in largest or len(largest) == 1]


def _show(
    args: argparse.Namespace,
    best: Mapping[str, Any],
    hashes: Hashes,
    odd: Mapping[str, int],
    missing: Iterable[str],
    code: int,
) -> None:
    alone = 0 if len(best["members"]) == 1 else 1
    newest = {
        name: max(
            (index for index, reported in hashes.items() if name in reported and len(reported) > alone), default=None
        )
        for name in best["members"]
    }
    shown = {name: odd.get(name, index) for name, index in newest.items()}
    verdict = {OK: "equal", DIVERGED: "diverged", NOT_COMPARABLE: "not comparable"}[code]
    if args.output == "json":
        print_json(
            {
                "verdict": verdict,
                "group": best["group"],
                "cluster_id": best["cluster_id"],
                "odd": sorted(odd),
                "not_compared": list(missing),
                "members": {
                    name: {"index": index, "state_hash": None if index is None else hashes[index][name]}
                    for name, index in shown.items()
                },
                "hashes": {str(index): reported for index, reported in sorted(hashes.items()) if len(reported) > 1},
            }
        )
        return
    rows = []
    for name, index in shown.items():
        state = "ODD" if name in odd else "not compared" if name in missing else "equal"
        rows.append([name, "-" if index is None else str(index), "-" if index is None else hashes[index][name], state])
    for line in table(("NAME", "INDEX", "HASH", "STATE"), rows, frozenset(("INDEX",))):
        print(line)
    print(f"group {printable(best['group'])}: {verdict}{_advice(odd, missing)}")


def _advice(odd: Mapping[str, int], missing: Iterable[str]) -> str:
    if odd:
        return f"; replace {', '.join(sorted(odd))}, because reads from a diverged member may return wrong data"
    if missing:
        return (
            f": {', '.join(missing)}. Select these members too, or wait until all members have taken a snapshot "
            "(see the snapshot_entries option)."
        )
    return ""
