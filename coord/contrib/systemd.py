"""Reports readiness and liveness to systemd, for services with `Type=notify`.

The coordinator's background thread sends `READY=1` once, `STATUS=` on each change, and `WATCHDOG=1` twice per
`WatchdogSec`. If that thread hangs or ends, the watchdog expires and systemd restarts the service, so stop the
coordinator last. `coord.health` defines readiness.
"""

from __future__ import annotations

import os

import coord.aio
from coord._client.loop import Loop
from coord._features.calls.caller import caller_of
from coord._features.coordinator import Coordinator
from coord._platform.logs import Log
from coord._platform.platforms import require_posix
from coord._platform.posix import socket
from coord._platform.sigpipe import NO_SIGNAL
from coord.errors import ConfigurationError

_log = Log("coord.host")

#: The maximum interval between status checks, in seconds.
_PAUSE = 1.0


def notify(coordinator: Coordinator | coord.aio.Coordinator) -> None:
    """Report the state of a synchronous or async `coordinator` to systemd while it is running.

    Never blocks, and does nothing unless NOTIFY_SOCKET is set. See sd_notify(3) and sd_watchdog_enabled(3).
    """
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address:
        return
    require_posix("Notifying systemd", "Unset NOTIFY_SOCKET")
    if address[0] not in "/@":
        raise ConfigurationError(
            f"NOTIFY_SOCKET must be an absolute path or start with '@', got {address!r}. It is normally set by systemd."
        )
    sync = coordinator if isinstance(coordinator, Coordinator) else coordinator.sync

    def begin(loop: Loop) -> None:
        notifier = _Notifier(sync, address, _watchdog_seconds())
        loop.post(lambda: notifier.update(loop))

    caller_of(sync).at_each_start(begin)


def _watchdog_seconds() -> float:
    """Return systemd's watchdog timeout in seconds, or 0 if the watchdog is disabled for this process."""
    microseconds = os.environ.get("WATCHDOG_USEC", "")
    meant = os.environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
    return int(microseconds) / 1e6 if meant and microseconds.isascii() and microseconds.isdigit() else 0.0


class _Notifier:
    def __init__(self, coordinator: Coordinator, address: str, watchdog: float) -> None:
        self._health = coordinator.health()
        self._name = coordinator.name
        self._address = f"\0{address[1:]}" if address[0] == "@" else address
        self._watched = watchdog > 0
        self._pause = min(_PAUSE, watchdog / 2) if watchdog else _PAUSE
        self._ready = False
        self._status = ""

    def update(self, loop: Loop) -> None:
        """Send any updates to systemd, and schedule the next check. Runs on the background thread."""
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
            self._send("\n".join(lines))
        loop.later(self._pause, lambda: self.update(loop))

    def _send(self, text: str) -> None:
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as stream:
                stream.setblocking(False)
                stream.sendto(text.encode(), NO_SIGNAL, self._address)
        except OSError as error:
            _log.warning("cannot send %r to systemd: %s", text, error)
