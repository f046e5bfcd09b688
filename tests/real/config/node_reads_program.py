"""Reads in every way through a `Node` whose member runs in a helper process, or belongs to an elastic group.

The argument is the node's `mode`. Each line of the input names a step of `Steps`, whose result the program prints.
"""

import asyncio
import math
import os
import sys

import coord
import coord.aio
from support.waiting import LONG_WAIT, until

if "COORD_VOTERS" in os.environ:
    group = {"seeds": os.environ["COORD_SEEDS"].split(","), "voters": 3}
else:
    group = {"peers": "env:COORD_PEERS"}
node = coord.Node(
    os.environ["COORD_NAME"],
    bind=os.environ["COORD_BIND"],
    data_dir=os.environ["COORD_DATA_DIR"],
    options=coord.Options(session_ttl=120, default_timeout=LONG_WAIT),
    registry=None,
    mode=sys.argv[1],
    **group,
)
config, counter, party = node.config, node.counter("c"), node.party("p")
async_node = coord.aio.Coordinator(node)


def first_key(**options):
    with config.watch("k", **options) as watch:
        return next(watch).key


#: Each read returns a true value.
WITH_MAX_AGE = {
    "get": lambda **options: config.get("k", **options),
    "entry": lambda **options: config.entry("k", **options),
    "entries": config.entries,
    "keys": config.keys,
    "items": config.items,
    "values": config.values,
    "watch": first_key,
    "counter.get": counter.get,
    "party.members": party.members,
    "async get": lambda **options: asyncio.run(async_node.config.get("k", **options)),
    "async entry": lambda **options: asyncio.run(async_node.config.entry("k", **options)),
    "async items": lambda **options: asyncio.run(async_node.config.items(**options)),
    "async party.members": lambda **options: asyncio.run(async_node.party("p").members(**options)),
}
READS = {
    **WITH_MAX_AGE,
    "subscript": lambda: config["k"],
    "in": lambda: "k" in config,
    "len": lambda: len(config),
    "iteration": lambda: next(iter(config)),
    "snapshot": config.snapshot,
    "revision": lambda: config.revision,
    "counter.value": lambda: counter.value,
    "in party": lambda: node.name in party,
    "async counter.value": lambda: asyncio.run(async_node.counter("c").value()),
}


def is_unavailable(read):
    try:
        read()
    except coord.Unavailable:
        return True
    return False


class Steps:
    """Each step returns the names of the reads that behaved incorrectly."""

    def read(self):
        node.wait_ready(LONG_WAIT)
        until(lambda: node._caller.view.local_member() == node.name, "the node uses its own member", LONG_WAIT)
        config["k"] = 1
        counter.add()
        party.join()
        return [name for name, read in READS.items() if not read()]

    def accept_old(self):
        node.default_timeout = LONG_WAIT
        return [name for name, read in WITH_MAX_AGE.items() if not read(max_age=math.inf)]

    def fail_to_read(self):
        node.default_timeout = 0.05
        return [name for name, read in READS.items() if not is_unavailable(read)]


steps = Steps()
node.start(LONG_WAIT)
for line in sys.stdin:
    print(getattr(steps, line.strip())(), flush=True)
