"""Makes a serving process visible to the group, and receives the triggers for its schedules."""

from __future__ import annotations

import math
from collections.abc import Collection
from contextlib import suppress
from typing import Any

from coord._client.loop import Loop
from coord._client.proposals import Maker
from coord._client.view import PrefixCopy
from coord._consensus.machine import commands
from coord._consensus.machine.values import decode_value, encode_value
from coord._consensus.wire.timetable import SCHEDULES, SERVING
from coord._features.calls.caller import Caller
from coord._features.calls.config_writes import outcome
from coord._features.jobs.rules import Trigger
from coord._features.jobs.triggers import TRIGGERS, read_trigger
from coord._platform.logs import Log
from coord._platform.threads import Task
from coord.errors import AuthenticationError, CoordError, OutcomeUnknown, QueueFull, Unavailable, UnstorableValue

_log = Log("coord.jobs")

#: Seconds before a request is repeated after a transient error, and after a rejection.
_RETRY_SECONDS, _REJECTED_SECONDS = 1.0, 600.0


class Presence:
    """Used only on the loop's thread. Elections and shards are visible without it."""

    def __init__(self, caller: Caller, loop: Loop, on_trigger: Task) -> None:
        self._caller, self._loop, self._jobs, self._on_trigger = caller, loop, caller.jobs, on_trigger
        #: The session and the number of schedules in this process's `SERVING` key.
        self._announced: tuple[int, int] | None = None
        self._copy: PrefixCopy | None = None
        #: When the key may next be written, and when the triggers may next be subscribed to.
        self._announce_at = self._follow_at = -math.inf
        #: One unanswered trigger per job name.
        self.triggers: dict[str, Trigger] = {}

    def update(self, paths: Collection[str]) -> None:
        """Publish the config keys of the schedules that this process serves. Call this periodically."""
        now = self._loop.clock()
        wanted = (self._loop.engine.numbering.session, len(paths)) if paths else None
        if wanted and now >= self._follow_at:
            if self._copy is not None:
                self._copy.close()
            self._follow_at, self._copy = math.inf, None
            self._copy = self._caller.view.follow(TRIGGERS, self._read_triggers, self._on_follow_end)
            self._read_triggers()
        if wanted != self._announced and now >= self._announce_at:
            self._announce(wanted, sorted(path.removeprefix(SCHEDULES) for path in paths))

    def _announce(self, wanted: tuple[int, int] | None, definitions: list[str]) -> None:
        loop, key = self._loop, SERVING + self._caller.owner

        def done(reply: Any) -> None:
            try:
                if isinstance(reply, CoordError):
                    raise reply
                outcome(reply, self._caller.view.config)
                self._announced, self._announce_at = wanted, -math.inf
            except CoordError as error:
                is_transient = isinstance(error, Unavailable | OutcomeUnknown | QueueFull)
                self._announce_at = loop.clock() + (_RETRY_SECONDS if is_transient else _REJECTED_SECONDS)
                if not is_transient and loop.running and not self._jobs.stopping:
                    _log.warning("Other processes cannot see that %s runs schedules: %s", loop.name, error)

        self._announce_at = math.inf
        maker: Maker = commands.put if wanted else commands.delete
        try:
            if not loop.engine.submit(maker, (key, encode_value(definitions), True) if wanted else (key,), done):
                self._announce_at = -math.inf
        except CoordError as error:
            done(error)

    def _read_triggers(self) -> None:
        store, self.triggers = None if self._copy is None else self._copy.store, {}
        for path, record in () if store is None else store.range(TRIGGERS)[1]:
            with suppress(UnstorableValue):  # any writer can put values here
                if (trigger := read_trigger(path, decode_value(record.value), record.revision)) is not None:
                    self.triggers[path.removeprefix(TRIGGERS).rpartition("/")[0]] = trigger
        if self.triggers:
            self._on_trigger()

    def _on_follow_end(self, error: CoordError) -> None:
        is_rejected, self.triggers = isinstance(error, AuthenticationError), {}
        self._follow_at = self._loop.clock() + (_REJECTED_SECONDS if is_rejected else _RETRY_SECONDS)
        if is_rejected:
            _log.warning("`coord job run` cannot reach %s: %s", self._loop.name, error)
