"""Tells systemd, for services of `Type=notify`, when this process can use its group, and that it still works.

It sends `READY=1` once, `STATUS=` at each change, and `WATCHDOG=1` twice in each `WatchdogSec`, all from the
coordinator's background thread. If that thread hangs or has ended, systemd hears nothing, and starts the service again.
So stop the coordinator last. What must not live here: the meaning of ready (`coord.health`).
"""

from __future__ import annotations

import os
import socket
from typing import TYPE_CHECKING

from coord.api.caller import caller_of
from coord.api.coordinator import Coordinator
from coord.errors import ConfigurationError
from coord.system.logs import Log

if TYPE_CHECKING:
    import coord.aio
    from coord.engine.loop import Loop

_log = Log("coord.host")

#: Seconds between two checks for news, at most.
_PAUSE = 1.0


def notify(coordinator: Coordinator | coord.aio.Coordinator) -> None:
    """Report the state of `coordinator`, synchronous or async, to systemd whenever it is running. Never blocks; does
    nothing unless systemd asks for it. See sd_notify(3) and sd_watchdog_enabled(3)."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address:
        return
    if address[0] not in "/@":
        raise ConfigurationError(f"NOTIFY_SOCKET={address!r}: expected a path, or @ and a name; systemd sets it")
    sync = coordinator if isinstance(coordinator, Coordinator) else coordinator.sync

    def begin(loop: Loop) -> None:
        teller = _Teller(sync, address, _watchdog_seconds())
        loop.post(lambda: teller.look(loop))

    caller_of(sync).at_each_start(begin)


def _watchdog_seconds() -> float:
    """Seconds within which systemd wants the next sign of life; 0: it wants none."""
    microseconds = os.environ.get("WATCHDOG_USEC", "")
    meant = os.environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
    return int(microseconds) / 1e6 if meant and microseconds.isascii() and microseconds.isdigit() else 0.0


class _Teller:
    def __init__(self, coordinator: Coordinator, address: str, watchdog: float) -> None:
        self._health = coordinator.health()
        self._name = coordinator.name
        self._address = f"\0{address[1:]}" if address[0] == "@" else address
        self._watched = watchdog > 0
        self._pause = min(_PAUSE, watchdog / 2) if watchdog else _PAUSE
        self._ready = False
        self._status = ""

    def look(self, loop: Loop) -> None:
        """Send what is new, and look again later. On the loop's thread."""
        why_not = self._health.ready()
        status = why_not or ("leads its group" if not self._health.leads() else "follows its leader")
        lines = []
        if not why_not and not self._ready:
            self._ready = True
            lines.append("READY=1")
        if status != self._status:
            self._status = status
            lines.append(f"STATUS={self._name}: {status}")
        if self._watched:
            lines.append("WATCHDOG=1")
        if lines:
            self._tell("\n".join(lines))
        loop.later(self._pause, lambda: self.look(loop))

    def _tell(self, text: str) -> None:
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as stream:
                stream.setblocking(False)
                stream.sendto(text.encode(), self._address)
        except OSError as error:
            _log.warning("systemd cannot be told %r: %s", text, error)
