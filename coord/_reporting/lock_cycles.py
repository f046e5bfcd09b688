"""Finds the sessions that wait for each other's locks, in time that is linear in the number of requests.

A cycle does not prove a deadlock, because the threads of a process share a session: the thread that holds one lock may
not be the thread that waits for another.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from coord._consensus.machine.lock_table import HoldRecord, Waiting
from coord._consensus.wire.owner_names import shown
from coord._reporting.rows import CycleRow

#: A cycle's row names at most this many owners, and as many locks.
_NAMES_MAX = 5

#: A session's id or a lock's name. A session points to the locks that it awaits, and a lock to its holders.
type _Vertex = int | str


def lock_cycles(locks: Iterable[tuple[str, Collection[HoldRecord], Sequence[Waiting]]]) -> dict[str, CycleRow]:
    """Return the cycle of each lock that is in one, by the lock's name. Cycles that overlap count as one."""
    edges: defaultdict[_Vertex, list[_Vertex]] = defaultdict(list)
    owners: dict[int, str] = {}
    for name, holders, queue in locks:
        holding = {hold.session: hold.owner for hold in holders}
        owners |= holding
        edges[name] += holding
        # Threads of one process that take turns with a lock do not wait for another process.
        for session in {waiting.session for waiting in queue}.difference(holding):
            edges[session].append(name)
    cycles: dict[str, CycleRow] = {}
    for component in _components(edges):
        if len(component) > 1:
            names = sorted(vertex for vertex in component if isinstance(vertex, str))
            waiters = sorted(shown(owners[vertex]) for vertex in component if isinstance(vertex, int))
            row = CycleRow(
                owners=waiters[:_NAMES_MAX], owner_count=len(waiters), locks=names[:_NAMES_MAX], lock_count=len(names)
            )
            cycles |= dict.fromkeys(names, row)
    return cycles


def _components(edges: Mapping[_Vertex, list[_Vertex]]) -> Iterator[list[_Vertex]]:
    """Yield the strongly connected components. This is Kosaraju's algorithm, without recursion."""
    backwards: defaultdict[_Vertex, list[_Vertex]] = defaultdict(list)
    for vertex, targets in edges.items():
        for target in targets:
            backwards[target].append(vertex)
    seen: set[_Vertex] = set()
    order = [vertex for root in edges for vertex in _postorder(root, edges, seen)]
    seen.clear()
    for root in reversed(order):
        yield list(_postorder(root, backwards, seen))


def _postorder(root: _Vertex, edges: Mapping[_Vertex, list[_Vertex]], seen: set[_Vertex]) -> Iterator[_Vertex]:
    """Yield the vertices that `root` reaches and that are not in `seen`, each after its successors, and add them."""
    stack = [] if root in seen else [(root, iter(edges.get(root, ())))]
    seen.add(root)
    while stack:
        for target in stack[-1][1]:
            if target not in seen:
                seen.add(target)
                stack.append((target, iter(edges.get(target, ()))))
                break
        else:
            yield stack.pop()[0]
