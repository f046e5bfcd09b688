"""Reads a lock's holders from other members, on the calling thread and without a session.

The probe sends the messages of an ordinary client, so members of every release can answer it.
"""

from __future__ import annotations

import os
import random
import threading
from collections.abc import Sequence
from contextlib import closing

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


class LockProbe:
    """Calls run one at a time and share an identity, so they use at most one of a member's `max_clients`."""

    def __init__(self, group: str, keys: Keys | None) -> None:
        rng = random.SystemRandom()
        self._identity = Identity(owner_of(f"probe-{os.getpid()}", rng.getrandbits(32)), rng.getrandbits(64) or 1, 0)
        self._hello = encode(self._identity, "", Hello(group_hash(group), CLIENT))
        self._keys = keys
        self._mutex = threading.Lock()
        self._dialer: Dialer | None = None

    def holders(self, addresses: Sequence[str], group_number: int, lock: str, timeout: float) -> list[HoldRecord]:
        """Return the first linearizable answer. Raises Unavailable if there is none within `timeout` seconds."""
        deadline = clock() + timeout
        query = QueryRequest(1, "lock", (lock,), linearizable=True, timeout_ms=int(1000 * timeout))
        if self._mutex.acquire(timeout=timeout):
            try:
                answer = self._ask(addresses, group_number, query, deadline)
            finally:
                self._mutex.release()
            if answer is not None:
                _, _, _, holders, *_ = answer.value
                return [HoldRecord(*row) for row in holders]
        raise Unavailable(f"no member has confirmed the state of {lock!r} within {timeout:g} s")

    def _ask(
        self, addresses: Sequence[str], group_number: int, query: QueryRequest, deadline: float
    ) -> QueryResponse | None:
        self._dialer = Dialer(keys=self._keys, name_of=sender_name, clock=clock)
        forks.register(self)
        with closing(self._dialer) as dialer:
            dialer.start()
            dialer.set_peers({address: address for address in addresses})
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
                    if type(message) is QueryResponse and message.status == OK:
                        return message
                    is_attached = type(message) is Welcome and message.state == ATTACHED
                    if is_attached and group_number in (0, sender.group_number):
                        dialer.reply(route, encode(self._identity._replace(fingerprint=sender.fingerprint), "", query))
        return None

    def _release_in_child(self) -> None:
        if self._dialer is not None:
            self._dialer.abandon()
