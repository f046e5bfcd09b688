"""Prints the trace of a virtual group with conflicting updates, crashes and partitions. Argument: the seed."""

import sys

from coord.testing import Group

lines = []
with Group(virtual=True, seed=int(sys.argv[1]), loss=0.05, trace=lines.append) as group:
    nodes = [group[name] for name in group.names]
    for node in nodes:
        node.config.watch(callback=lambda event: lines.append(f"told {event}"))
    for round in range(4):
        for node, other in zip(nodes, nodes[1:] + nodes[:1], strict=True):
            meets = [True]

            def add(value, meets=meets, other=other):
                # During the first attempt, another member writes the key.
                while meets and meets.pop():
                    other.config.update("n", lambda value: value + 1, default=0)
                return value + 1

            node.config.update("n", add, default=0)
        leader = group.leader()
        if round % 2:
            group.kill(leader)
            nodes[group.names.index(leader.name)] = group.restart(leader)
        else:
            group.partition([leader])
            group.run(4)  # long enough for an election, but too short to put a session in jeopardy
            group.heal()
    lines.append(group.wait_converged())
    lines += [repr(node.status()) for node in nodes]
print("\n".join(lines))
