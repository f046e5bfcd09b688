"""Lets a task wait for its turn to update a key or a register, before it takes a thread."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta

from coord._concurrency.event_loops import TaskWaiter
from coord._durations import time_left
from coord._features.config.turns import Turn
from coord.aio.bridge import Bridge


@asynccontextmanager
async def own_turn(
    bridge: Bridge, kind: str, name: str, timeout: float | timedelta | None
) -> AsyncIterator[tuple[Turn, float | None]]:
    """Yield the turn and the remaining timeout. The block must make the synchronous call through `Turn.run`."""
    caller, timeout = bridge.caller, await bridge.await_group(timeout)
    loop = caller.running_loop()
    turn = Turn(caller, kind, name, caller.shared_deadline(loop, timeout), asyncio.get_running_loop())
    try:
        await bridge.run(turn.steps(TaskWaiter), timeout)
        yield turn, time_left(turn.deadline, loop.clock()) if turn.has_waited else timeout
    finally:
        turn.leave()
