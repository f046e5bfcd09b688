"""Makes a member's server for commands when the first command comes.

Until then there is no thread for it. The background thread watches the socket, and at the first connection hands it to
a new thread, which makes the server.

What must not live here: the operations (`coord.control.server`).
"""

from __future__ import annotations

import _thread
import errno
import os
import threading
import weakref
from functools import partial

from coord.api.coordinator import Coordinator
from coord.control.listener import Listener, address_in
from coord.control.server import ControlServer
from coord.engine.loop import Loop
from coord.errors import ConfigurationError
from coord.system.logs import Log
from coord.system.threads import Event
from coord.transports.address import Address

_log = Log("coord.host")

#: Seconds for which `close` waits for a thread that is still making the server.
_END_SECONDS = 1.0
#: Seconds until it is tried again, if there was no descriptor or thread for it.
_AGAIN_SECONDS = 0.5


class Control:
    """Waits for the first command. Make this before the background thread runs, which listens from its first turn
    on."""

    def __init__(
        self,
        node: Coordinator,
        loop: Loop,
        address: Address | None,
        directory: str | None,
        *,
        bind: str | None,
        encrypted: bool,
    ) -> None:
        """address: where to listen; if that fails, so does `start`. None: in the data directory, if its path allows it.
        directory: the data directory; None: the member takes commands only at `address`. bind, encrypted: where the
        member listens for others, and whether with keys."""
        # Weak, so that it can be told whether the program still uses the member.
        self._node, self._loop = weakref.ref(node), loop
        self._address, self._directory = address, directory
        self._bind, self._encrypted = bind, encrypted
        self._pid = os.getpid()
        self._listener: Listener | None = None
        self._server: ControlServer | None = None
        #: Ensures that no server is made once the member stops. Re-entrant, because a signal handler may call `stop`.
        self._lock = threading.RLock()
        self._ending = False
        #: Whether a thread was started to make the server; and set once that thread has done so, or failed.
        self._begun = False
        self._made = Event()
        if address is not None or directory is not None:
            # Within a turn, because a fork waits for the end of a turn.
            loop.post(self._open)

    # -- on the loop's thread

    def _open(self) -> None:
        try:
            listener = self._listener = Listener(self._address or address_in(self._directory or ""))
        except ConfigurationError as error:
            if self._address is not None:
                raise
            _log.warning("%s: the coord command does not reach this member: %s", self._loop.name, error)
            if getattr(error.__cause__, "errno", None) in (errno.EMFILE, errno.ENFILE):
                self._loop.later(_AGAIN_SECONDS, self._open)
            return
        self._loop.at_end.append(partial(self._let_go, listener))
        self._loop.chores.append(partial(self._rebind, listener))
        self._watch(listener)

    def _rebind(self, listener: Listener) -> None:
        """Listen again if the socket file was deleted or replaced."""
        # An earlier chore fails the member if the whole data directory is gone. Nothing may be created there then.
        if self._loop.engine.failure is not None or not self._lock.acquire(blocking=False):
            return
        try:
            if self._ending or (new := listener.renew()) is None:
                return
            self._loop.transport.forget(listener.socket.fileno())
            listener.replace(new)
            if self._server is not None:
                self._server.listener_changed()
            elif not self._begun:
                self._watch(listener)
        finally:
            self._lock.release()

    def _watch(self, listener: Listener) -> None:
        descriptor = listener.socket.fileno()
        if descriptor >= 0:
            self._loop.transport.watch(descriptor, partial(self._begin, listener, descriptor))

    def _begin(self, listener: Listener, descriptor: int) -> None:
        """The first command has come."""
        self._loop.transport.forget(descriptor)
        with self._lock:
            if self._ending:
                return
            self._begun = True
            self._made.clear()
            try:
                # `Thread.start` would wait until the new thread runs: for seconds, if many threads are busy.
                _thread.start_new_thread(self._serve, (listener,))
            except RuntimeError as error:
                self._rest(listener, error)

    def _let_go(self, listener: Listener) -> None:
        """The loop has ended, or this is a forked child. A server still tells commands the reason, until `close`."""
        if os.getpid() != self._pid or not self._begun:
            listener.close()

    # -- on a thread of its own

    def _serve(self, listener: Listener) -> None:
        try:
            node = self._node()
            with self._lock:
                if not self._ending and node is not None:
                    self._server = ControlServer(
                        node, listener, self._directory, bind=self._bind, encrypted=self._encrypted
                    )
        except (OSError, RuntimeError) as error:
            self._rest(listener, error)
        self._made.set()

    def _rest(self, listener: Listener, error: Exception) -> None:
        """No descriptor or thread is left. Try again soon; the command waits meanwhile."""
        _log.warning("%s: takes no commands now: %s; trying again", self._loop.name, error)
        self._begun = False
        self._loop.later(_AGAIN_SECONDS, partial(self._watch, listener))

    @property
    def in_use(self) -> bool:
        """Whether stopping the member would end a running command."""
        return self._server is not None and self._server.in_use

    # -- for the stop of the member, in this order

    def wind_up(self) -> None:
        """Take no more commands, and tell programs of `coord lock run` and `coord run-if-leader` to end. Does not wait
        for them."""
        with self._lock:
            self._ending = True
        if self._server is not None:
            self._server.wind_up()

    def gave_back(self, timeout: float) -> bool:
        """Wait until these programs have ended. False: some may run on until their leases end, so their locks have to
        stay held."""
        return self._server is None or self._server.gave_back(timeout)

    def close(self, timeout: float) -> None:
        """Once the loop has ended: let running commands finish for `timeout` seconds, end the others, and close
        everything."""
        self.wind_up()
        if self._server is not None:
            self._server.close(timeout)
        elif self._begun:
            self._made.wait(_END_SECONDS)
        if self._listener is not None:
            self._listener.close()
