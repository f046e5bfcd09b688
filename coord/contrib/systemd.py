"""Reports readiness and liveness to systemd, for services with `Type=notify`.

coord sends `READY=1` once, and `STATUS=` on each change, and retries both every second if sending fails.
`Health.why_not_ready` defines readiness. The coordinator's background thread sends `WATCHDOG=1` at least twice per
`WatchdogSec`. If that thread hangs or ends, the watchdog expires and systemd restarts the service, so stop the
coordinator last.

Under a server with workers, every worker sends these notifications, so the unit needs `NotifyAccess=all`. The server
may report readiness itself, which starts the watchdog, so a worker also sends pings while it waits for its group.
"""

import os
from functools import partial

import coord.aio
from coord._client.loop import Loop
from coord._concurrency.threads import Dispatcher
from coord._coordinator.coordinator import Coordinator, backend_of
from coord._coordinator.health import ClientHealth, MemberHealth
from coord._features.calls.caller import Caller, caller_of
from coord._logs.logs import Log
from coord._platform import forks
from coord._platform.platforms import require_posix
from coord._platform.posix import socket
from coord._platform.sigpipe import NO_SIGNAL
from coord._platform.sleeping import sleep
from coord._process import delayed, frameworks, server
from coord._process.who_serves import Evidence
from coord.errors import ConfigurationError

_log = Log("coord.host")

#: The maximum interval between status checks, in seconds.
_PAUSE = 1.0


def notify(coordinator: Coordinator | coord.aio.Coordinator) -> None:
    """Report the state of a synchronous or async `coordinator` to systemd while it is running.

    Never blocks, does not start the coordinator, and does nothing unless NOTIFY_SOCKET is set. See sd_notify(3) and
    sd_watchdog_enabled(3).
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

    caller = caller_of(sync)

    def begin(loop: Loop) -> None:
        loop.post(_Notifier(sync, loop, address).start)

    caller.at_each_start(begin)
    if not _watchdog_seconds() or not caller.lifecycle.is_restartable:
        return
    ping = partial(_ping_until_started, caller, address)

    def after_fork() -> None:
        if server.is_recognized() and caller.lifecycle.start_pending:
            delayed.call_later(forks.SETTLE_SECONDS, ping)

    if _is_worker():
        delayed.call_later(0.0, ping)
    else:
        forks.after_fork(after_fork)  # a master may be preloading the application


def _watchdog_seconds() -> float:
    """Return systemd's watchdog timeout in seconds, or 0 if the watchdog is disabled."""
    microseconds = os.environ.get("WATCHDOG_USEC", "")
    return int(microseconds) / 1e6 if microseconds.isascii() and microseconds.isdigit() else 0.0


def _ping_seconds() -> float:
    return min(_PAUSE, _watchdog_seconds() / 2)


def _is_worker() -> bool:
    return server.is_worker() or frameworks.is_uvicorn_worker()


def _is_watched(caller: Caller) -> bool:
    """Return whether this is the service's main process, or a worker, whose master normally runs no coordinator."""
    if os.environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid()):
        return True
    # Under other servers, such as Granian, only a plugin can recognize a worker.
    return _is_worker() or caller.serving.evidence in (Evidence.LOADED, Evidence.REQUESTS)


def _ping_until_started(caller: Caller, address: str) -> None:
    """Send a worker's pings until it has a background thread, so that an outage does not restart the server."""
    sender = _Sender(address)
    while caller.lifecycle.start_pending and _is_worker():
        sender.send("WATCHDOG=1")
        sleep(_ping_seconds())


class _Notifier:
    def __init__(self, coordinator: Coordinator, loop: Loop, address: str) -> None:
        self._health = backend_of(coordinator).health()
        self._caller = caller_of(coordinator)
        self._name = coordinator.name
        self._loop = loop
        self._send = _Sender(address).send
        self._ping_seconds = _ping_seconds()
        self._ready = False
        self._status = ""

    def start(self) -> None:
        """Start the pings and the status checks. Runs on the background thread."""
        if not self._loop.running:
            return
        if self._ping_seconds:
            self._ping()
        # A worker's readiness check waits for its member, which the background thread must not do.
        executor = self._loop.executor("systemd")
        executor.run(partial(self._update, executor))

    def _ping(self) -> None:
        if _is_watched(self._caller):
            self._send("WATCHDOG=1")
        self._loop.later(self._ping_seconds, self._ping)

    def _update(self, executor: Dispatcher) -> None:
        """Send any change of the status to systemd, and schedule the next check."""
        why_not = self._health.why_not_ready()
        status = why_not or self._role()
        if not self._loop.running:
            return
        lines = []
        if not why_not and not self._ready:
            lines.append("READY=1")
        if status != self._status:
            lines.append(f"STATUS={self._name}: {status}")
        if lines and self._send("\n".join(lines)):
            self._ready = self._ready or not why_not
            self._status = status
        self._loop.later(_PAUSE, partial(executor.run, partial(self._update, executor)))

    def _role(self) -> str:
        if not isinstance(self._health, MemberHealth | ClientHealth):
            return "is connected to its group"  # PostgreSQL and etcd have no members that could lead
        return "follows its Raft leader" if self._health.why_not_raft_leader() else "leads its group"


class _Sender:
    def __init__(self, address: str) -> None:
        self._address = f"\0{address[1:]}" if address[0] == "@" else address
        self._is_failing = False

    def send(self, text: str) -> bool:
        """Send a notification, and return whether that succeeded. Logs only the first of consecutive failures."""
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as stream:
                stream.setblocking(False)
                stream.sendto(text.encode(), NO_SIGNAL, self._address)
        except OSError as error:
            if not self._is_failing:
                _log.warning("cannot send %r to systemd: %s", text, error)
            self._is_failing = True
            return False
        self._is_failing = False
        return True
