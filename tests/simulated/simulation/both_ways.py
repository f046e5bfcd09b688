"""Each short turn is also taken the general way, by a copy of the core: both must come to the same.

What must not live here: worlds, and what must hold in them.
"""

from __future__ import annotations

import copy
import random
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any
from unittest import mock

from coord.member.short_turn import ShortTurn
from coord.raft.batch import Batch
from coord.raft.core import CORE_MESSAGES, Core
from coord.raft.messages import AnyMessage, Apply, Persist, Propose, Send
from coord.testing.process import Process, WatchedReplica
from coord.transports.base import Arrival
from coord.wire.peer_codec import decode
from coord.wire.ways import Way

#: Scratch space of the inputs.
_PASSING = {"looked", "speaker", "rng"}


class TwinReplica(WatchedReplica):
    """Takes the short way where it can, and compares."""

    #: Turns of all members in all worlds that went the short way to their end.
    compared = 0
    #: What callers of this member proposed in this turn. Other members' entries come in a message.
    _proposed: list[Sequence[bytes]]
    _taking = False

    def short_turn(self, now: float, frames: Sequence[Arrival]) -> tuple[int, float | None]:
        twin, said, watcher = twin_of(self.core), [], self.process.watcher
        sending = watcher.sending

        def listen(process: Process, to: str, message: AnyMessage) -> None:
            # Only what the core says: the member itself passes proposals on.
            if type(message) in CORE_MESSAGES and type(message) is not Propose:
                said.append((to, repr(message)))
            sending(process, to, message)

        self._proposed = []
        with mock.patch.object(watcher, "sending", listen), mock.patch.object(Core, "begin", autospec=True) as begin:
            begin.side_effect = lambda core, now: setattr(core, "looked", False)
            taken, due = ShortTurn.short_turn(self, now, frames)
        # An answer may lead to another input, as of a leader that ends a session. That is for the next turn.
        if due is not None and self.failure is None and not begin.called:
            expected = self._general(twin, now, frames)
            assert sorted(said) == sorted(expected), f"says {said}, the general way {expected}; it took {frames}"
            differ = difference(plain(vars(self.core)), plain(vars(twin)))
            assert not differ, f"{self.process.name}, {differ}; it took {frames}"
            TwinReplica.compared += 1
        return taken, due

    def take(self, handle: Callable[[Core, str, Any], None], frame: bytes, name: str, way: Way) -> bool:
        self._taking = True
        try:
            return super().take(handle, frame, name, way)
        finally:
            self._taking = False

    def append(self, now: float, entries: Sequence[bytes]) -> int:
        if not self._taking:
            self._proposed.append(entries)
        return super().append(now, entries)

    def _general(self, core: Core, now: float, frames: Sequence[Arrival]) -> list[tuple[str, str]]:
        """Have `core` take all that the short turn took. Returns what it says, and to whom."""
        said = []
        for _, frame in frames:
            sender, message = decode(frame, self.identity)
            core.step(now, sender.name, sender.incarnation, message)
        core.begin(now)  # as `tick` does when something is due
        if now >= core.heartbeat_due:
            core.tick(now)
        for entries in self._proposed:
            core.propose(now, entries)
        while commands := core.take():
            for command in commands:
                if isinstance(command, Send):
                    said.append((command.to, repr(command.message)))
                elif isinstance(command, Persist) and self.storage.durable() >= command.seq:
                    core.persisted(now, command.seq)
                elif isinstance(command, Apply):
                    core.applied_to(command.batches[-1].last)
        return said


def twin_of(core: Core) -> Core:
    """A copy to try things on. What never changes is shared."""
    shared = [core.settings, *core.log._batches, *(membership for _, membership in core.history._entries)]
    shared += [persist for persist, _, _, _ in core._in_flight]
    return copy.deepcopy(core, {id(each): each for each in shared})


def difference(one: Any, other: Any, place: str = "core") -> str:
    """Where two `plain` values differ first; "" if they are equal."""
    if one == other:
        return ""
    if isinstance(one, dict) and isinstance(other, dict) and one.keys() == other.keys():
        return next(filter(None, (difference(one[name], other[name], f"{place}.{name}") for name in one)))
    if isinstance(one, list) and isinstance(other, list) and len(one) == len(other):
        return next(
            filter(None, (difference(*both, f"{place}[{at}]") for at, both in enumerate(zip(one, other, strict=True))))
        )
    return f"{place}: {one!r}, the general way {other!r}"


def plain(value: Any) -> Any:
    """Equal for equal states."""
    if isinstance(value, random.Random):
        return value.getstate()
    if isinstance(value, Batch):
        return value.data
    if isinstance(value, dict):
        return {key: plain(each) for key, each in value.items() if key not in _PASSING}
    if isinstance(value, list | tuple | deque):
        return [plain(each) for each in value]
    if isinstance(value, set):
        return sorted(value)
    slots = getattr(type(value), "__slots__", None)
    if slots and not isinstance(value, str | bytes):
        return [type(value), *(plain(getattr(value, name)) for name in slots)]
    return [type(value), plain(vars(value))] if hasattr(value, "__dict__") else value
