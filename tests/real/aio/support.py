"""Helpers for the tests of `coord.aio`."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any

import coord
import coord.aio
from coord._consensus.machine import commands
from coord._consensus.raft.batch import encode_entry
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until


def run(main: Coroutine[Any, Any, None]) -> None:
    asyncio.run(asyncio.wait_for(main, 2 * MAX_WAIT))


async def soon(condition: Callable[[], Any]) -> Any:
    """Like `until`, without blocking the event loop."""
    return await asyncio.get_running_loop().run_in_executor(None, until, condition)


@asynccontextmanager
async def one() -> AsyncIterator[coord.aio.Coordinator]:
    async with coord.aio.Node(options=STEADY, registry=None) as node:
        yield node


def lose_session(node: coord.aio.Coordinator) -> None:
    """Expire the session, as if its renewals had not reached the group."""
    loop = node.sync._caller.loop
    assert loop is not None
    replica = loop.engine
    session, term = replica.lease.session, replica.core.term
    entry = encode_entry(commands.expire_session(session, term))
    loop.call(lambda: replica.core.propose(loop.clock(), [entry]), MAX_WAIT)
