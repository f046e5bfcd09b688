"""Reads a lock's holders from other members, on the calling thread and without a session.

The probe sends the messages of an ordinary client, so members of every release can answer it.
"""

import os
import random
import threading
from collections.abc import Callable, Sequence
from itertools import count

from coord._client.loop import Loop
from coord._consensus.machine.lock_table import HoldRecord
from coord._consensus.security.keys import Keys
from coord._consensus.wire.client_codec import decode_from_member, encode
from coord._consensus.wire.client_messages import (
    ATTACHED,
    CLIENT,
    OK,
    Hello,
    QueryRequest,
    QueryResponse,
    Welcome,
    owner_of,
)
from coord._consensus.wire.frame import BadFrame, Identity, group_hash, sender_name
from coord._platform import forks
from coord._platform.clock import clock
from coord.errors import Unavailable
from coord.transports.base import UP
from coord.transports.dialer import Dialer

_FRAMES_PER_POLL = 16
#: Connections stay open for the next call, because a handshake on a busy link takes longer than a call may wait.
_KEEP_SECONDS = 15.0


class LockProbe:
    """Calls run one at a time and share an identity, so they use at most one of a member's `max_clients`."""

    def __init__(self, group: str, keys: Keys | None) -> None:
        rng = random.SystemRandom()
        self._identity = Identity(owner_of(f"probe-{os.getpid()}", rng.getrandbits(32)), rng.getrandbits(64) or 1, 0)
        self._hello = encode(self._identity, "", Hello(group_hash(group), CLIENT))
        self._keys = keys
        self._mutex = threading.Lock()
        self._dialer: Dialer | None = None
        #: The id of the process in which `_dialer` is open, or None if it is closed.
        self._opened_by: int | None = None
        self._keeps_connections = False
        self._keep_until = 0.0
        self._numbers = count(1)

    def keep_connections(self, loop: Loop) -> None:
        """Reuse connections between calls until `loop` ends."""

        def close() -> Callable[[], None]:
            self._close_if_unused()
            return lambda: None

        def expire() -> None:
            if self._is_unused():
                loop.background(close)  # closing may wait for libzmq's threads

        def end() -> None:
            self._keeps_connections = False
            self._close_if_unused()

        self._keeps_connections = True
        loop.periodic_tasks.append(expire)
        loop.at_end.append(end)

    def holders(self, addresses: Sequence[str], group_number: int, lock: str, timeout: float) -> list[HoldRecord]:
        """Return the first linearizable answer. Raises Unavailable if there is none within `timeout` seconds."""
        deadline = clock() + timeout
        query = QueryRequest(next(self._numbers), "lock", (lock,), linearizable=True, timeout_ms=int(1000 * timeout))
        if self._mutex.acquire(timeout=timeout):
            try:
                self._keep_until = deadline + _KEEP_SECONDS
                answer = self._ask(addresses, group_number, query, deadline)
            finally:
                self._mutex.release()
                self._close_if_unused()
            if answer is not None:
                _, _, _, holders, *_ = answer.value
                return [HoldRecord(*row) for row in holders]
        raise Unavailable(f"no member has confirmed the state of {lock!r} within {timeout:g} s")

    def _ask(
        self, addresses: Sequence[str], group_number: int, query: QueryRequest, deadline: float
    ) -> QueryResponse | None:
        dialer = self._open()
        dialer.set_peers({address: address for address in addresses})
        # A member forgets a silent client, so an existing connection needs a Hello too.
        for address in addresses:
            dialer.send(address, self._hello)
        while (seconds := deadline - clock()) > 0:
            dialer.poll(seconds)
            for event in dialer.events():
                if event.kind == UP:
                    dialer.send(event.peer, self._hello)
            for route, frame in dialer.receive(_FRAMES_PER_POLL):
                try:
                    sender, message = decode_from_member(frame, self._identity)
                except BadFrame:
                    continue
                # The answer to an earlier call may name a leader that has since been replaced.
                if type(message) is QueryResponse and message.number == query.number and message.status == OK:
                    return message
                is_attached = type(message) is Welcome and message.state == ATTACHED
                if is_attached and group_number in (0, sender.group_number):
                    dialer.reply(route, encode(self._identity._replace(fingerprint=sender.fingerprint), "", query))
        # Repeated calls keep the connections open, even if they lead to the wrong processes.
        for address in addresses:
            dialer.check_address(address)
        return None

    def _open(self) -> Dialer:
        if self._dialer is None or self._opened_by != os.getpid():
            self._dialer = Dialer(keys=self._keys, name_of=sender_name, clock=clock)
            forks.register(self)
            try:
                self._dialer.start()
            except BaseException:
                self._dialer.close()
                raise
            self._opened_by = os.getpid()
        return self._dialer

    def _is_unused(self) -> bool:
        return self._opened_by == os.getpid() and (not self._keeps_connections or clock() >= self._keep_until)

    def _close_if_unused(self) -> None:
        # A call that holds the mutex repeats this check when it ends.
        if self._dialer is not None and self._is_unused() and self._mutex.acquire(blocking=False):
            try:
                self._opened_by = None
                self._dialer.close()
            finally:
                self._mutex.release()

    def _release_in_child(self) -> None:
        if self._dialer is not None:
            self._dialer.abandon()
