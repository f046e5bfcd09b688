"""`coordinator.locks(...)` for asyncio. `coord._features.locks.several` has the logic that it shares with threads."""

from contextlib import suppress
from types import FrameType, TracebackType

from coord._concurrency.event_loops import TaskWaiter
from coord._features.locks.hold import Hold
from coord._features.locks.hold_state import state_of
from coord._features.locks.left_calls import release_late
from coord._features.locks.several import ROLLBACK_SECONDS, DirectBlock, Progress, Releases, Request
from coord._platform.scopes import calling_frame
from coord._platform.statements import attach, with_backstop
from coord.aio import blocks
from coord.aio.bridge import Bridge
from coord.aio.lock import acquire, leave
from coord.errors import CoordError, LockLost


class Locks:
    """The context manager that the async `Coordinator.locks` returns.

    When the `stopping` event of any hold is set, the `async with` block is cancelled once, and raises LockLost.
    """

    def __init__(self, bridge: Bridge, request: Request) -> None:
        """Create the context manager. Applications should call `Coordinator.locks` instead."""
        self._bridge = bridge
        self._request = request
        self._direct: DirectBlock[_Block] = DirectBlock()

    async def __aenter__(self) -> dict[str, Hold]:
        block = _Block(self._bridge, self._request, self._direct, calling_frame())
        is_statement = attach(self, calling_frame(), block)
        try:
            holds = await block.enter()
            if holds and not is_statement:
                self._direct.add(block, list(holds.values()))
            return holds
        except BaseException:
            block.abandon()
            raise

    async def _exit(self, block: _Block | None, caller: FrameType | None, error: BaseException | None) -> None:
        del caller  # a reference cycle would delay the end of an abandoned coroutine
        try:
            block = block or self._direct.get()
            if block is not None:
                await block.leave(error)
        except BaseException:
            if block is not None:
                block.abandon()
            raise

    @with_backstop(_exit)
    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._exit(None, None, error)

    def __repr__(self) -> str:
        return f"<coord.aio locks {self._request.names!r}>"


class _Block:
    """One `async with` block of a `Locks`."""

    def __init__(self, bridge: Bridge, request: Request, direct: DirectBlock[_Block], caller: FrameType) -> None:
        self._bridge = bridge
        self._direct = direct
        self._progress = Progress(request)
        self._parts = [
            blocks.AsyncLockBlock(blocks.BlockSet(), blocks.of_lock(bridge.caller, name), caller)
            for name in request.names
        ]

    async def enter(self) -> dict[str, Hold]:
        progress = self._progress
        try:
            for action in progress.actions(lambda loop: TaskWaiter()):
                if isinstance(action, tuple):
                    lock, timeout = action
                    progress.record(lock, await acquire(self._bridge, lock, True, timeout))
                else:
                    await self._bridge.run(action, None)
        except CoordError:
            with suppress(CoordError):
                await self._bridge.run(progress.rollback_steps(), ROLLBACK_SECONDS)
            raise
        # The outer blocks of a re-entrant lock cancel the task themselves.
        interruptions = [
            outer.interruption
            for name, hold in progress.holds.items()
            for outer in blocks.of_lock(self._bridge.caller, name).enclosing()
            if outer.hold is hold and outer.interruption.is_current()
        ]
        for part, hold in zip(self._parts, progress.holds.values(), strict=True):
            part.open(hold, interruptions)
        return progress.result()

    async def leave(self, error: BaseException | None) -> None:
        # A lease can run out during a release, so the first release waits until all locks have been checked.
        ending = []
        for part in reversed(self._parts):
            part.interruption.disarm()
            ending.append((part, not part.interruption.interrupted and state_of(part.hold).end_block()))
        self._direct.discard(self)
        releases = Releases(self._bridge.caller, error)
        for part, was_covered in ending:
            try:
                is_inner = part.entry is not None and len(part.entry.retained.entries) > 1  # it releases nothing
                if is_inner or part.interruption.interrupted or not releases.can_skip_wait(was_covered):
                    await leave(self._bridge, part, error)
                else:
                    if error is not None:
                        part.left.add_awaited()
                    release_late(part.hold, part.left)
                    part.abandon()
            except CoordError as failure:
                if not (was_covered and isinstance(failure, LockLost)):  # the lock was lost only after the block
                    releases.failure = releases.failure or failure
        if releases.failure is not None:
            raise releases.failure

    def abandon(self) -> None:
        self._direct.discard(self)
        for part in reversed(self._parts):
            part.abandon()
        self._progress.abandon()
