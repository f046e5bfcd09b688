"""The load of a campaign: the clients of the fault runs, on a member or a remote client, with long timeouts.

A call therefore fails only if the group stops serving. Any exception is recorded with its message, next to the history.
"""

import json
import os
from collections.abc import Callable
from typing import Any

import coord
from coord._platform.clock import clock
from real.campaigns.faults import clients
from real.campaigns.faults.record import Recorder

#: Call timeouts in seconds. No action of a campaign makes the group unavailable for this long.
LONG_TIMEOUTS = (40.0, 40.0)


class Load(clients.Clients):
    """Writers, linearizable and plain readers, and a watch on one coordinator."""

    def __init__(self, coordinator: coord.Coordinator, recorder: Recorder, errors: str, **settings: Any) -> None:
        clients.TIMEOUTS = LONG_TIMEOUTS
        self._errors = os.open(errors, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        super().__init__(coordinator, recorder, **settings)

    def _do_put(self, key: str, value: str, timeout: float) -> int:
        return self._noted(lambda: super(Load, self)._do_put(key, value, timeout))

    def _do_cas(self, key: str, value: str, expected: int, timeout: float) -> int:
        return self._noted(lambda: super(Load, self)._do_cas(key, value, expected, timeout))

    def _do_transaction(self, puts: dict[str, str], requires: dict[str, int], timeout: float) -> int:
        return self._noted(lambda: super(Load, self)._do_transaction(puts, requires, timeout))

    def _do_delete(self, key: str, timeout: float) -> int:
        return self._noted(lambda: super(Load, self)._do_delete(key, timeout))

    def _noted(self, do: Callable[[], int]) -> int:
        began = clock()
        try:
            return do()
        except coord.Conflict:
            raise
        except coord.CoordError as error:
            line = {"error": type(error).__name__, "text": str(error), "began": began, "at": clock()}
            os.write(self._errors, json.dumps(line).encode() + b"\n")
            raise


class ClientLoad(Load):
    """The same load on a `coord.Client`, which has no role and installs no snapshots."""

    def _note_resyncs(self) -> None:
        """Do nothing: a client's watch raises an error if its member cannot continue it."""

    def _tell_roles(self) -> None:
        """Do nothing: a client has no role."""
