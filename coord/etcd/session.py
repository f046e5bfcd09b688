"""A session in etcd: a lease, and a key on it that makes each write happen once and in order.

Every write requires the version of that key, and puts its own number there. So of all copies of a write one at most
happens, none after a later write or after the session's end, and the key tells what became of one whose answer is lost.

What must not live here: when to renew, and how long to rely on that (`coord.engine.session`).
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence

from coord.engine.proposals import Proposal
from coord.errors import CoordError, OutcomeUnknown, QuotaExceeded, Unavailable
from coord.etcd import kv
from coord.etcd.epoch import Epoch, raise_epoch
from coord.etcd.gateway import Gateway, Json, NoLease
from coord.etcd.layout import OTHER, Layout, new_lease, to_json
from coord.options import Options

#: The deadline of what goes on until etcd answers, or the client stops. Callers have their own.
NEVER = math.inf


class Ended(Exception):
    """The session is over; the command had no effect."""


class GivenUp(Exception):
    """The caller waits no more; the command had no effect."""


class EtcdSession:
    """For the task that writes, except for `renew` and `drop_delay_leases`. Calls that need etcd block."""

    def __init__(self, gateway: Gateway, layout: Layout, options: Options, owner: str, id: int) -> None:
        self.gateway, self.layout, self.options, self.owner = gateway, layout, options, owner
        #: Also the id of its lease.
        self.id = id
        self.epoch = Epoch(0, 0)
        #: The revision of its last write.
        self.revision = 0
        #: It has ended, or was given up. Any thread may set this.
        self.over = False
        #: The proposal that is being carried out, if any.
        self.proposal: Proposal | None = None
        self._key = layout.session(id)
        self._version = 0
        #: How many answers in a row were lost. A slow etcd gets more time with each.
        self._lost = 0
        self._writes = itertools.count(1)
        #: Leases that outlast the session's, by the seconds that they do.
        self._delays: dict[int, int] = {}

    def open(self) -> None:
        """Unavailable while a move into the group is under way."""
        moving = kv.one(self.layout.moving)
        retries = self.gateway.retries("open a session")
        while not self._version:
            if self.read(moving)[1][0]:
                raise Unavailable(
                    f"a move of group {self.layout.group!r} into this etcd is under way, or was cut off; nothing was "
                    "started; wait for `coord move` to end, or repeat or undo it"
                )
            self.read_epoch()
            kv.grant(self.gateway, self.id, math.ceil(self.options.session_ttl), NEVER)
            if not self.commit([kv.compare(moving, "VERSION", 0)], ()):
                retries.failed()

    def read_epoch(self) -> None:
        self.epoch = raise_epoch(self.gateway, self.layout, self.epoch.number, NEVER)

    def renew(self, deadline: float) -> bool:
        """Whether it lives, and for `session_ttl` from the beginning of this call. Unavailable: not known."""
        return kv.keep_alive(self.gateway, [self.id, *self._delays.copy().values()], self._key, deadline) is not None

    def drop_delay_leases(self) -> None:
        """Let the leases for lock-delays expire. No hold may exist or be requested."""
        self._delays = {}

    def close(self) -> None:
        """End it, and free its locks without a delay."""
        for lease in (*self._delays.values(), self.id):
            kv.revoke(self.gateway, lease, NEVER)

    def outlasting(self, seconds: int) -> int:
        """A lease that ends `seconds` after the session has expired."""
        if seconds not in self._delays:
            ttl = math.ceil(self.options.session_ttl) + seconds
            self._delays[seconds] = kv.grant(self.gateway, new_lease(OTHER), ttl, NEVER)
        return self._delays[seconds]

    def read(self, *spans: Json) -> tuple[int, list[list[kv.Pair]]]:
        return kv.read(self.gateway, spans, NEVER)

    def commit(self, compares: Sequence[Json], operations: Sequence[Json]) -> int:
        """Do `operations` if `compares` hold, and return the revision. 0: nothing happened; look, and try again. Ended,
        GivenUp; OutcomeUnknown if an answer was lost and nothing can tell any more: the session must be given up."""
        span, mark = kv.one(self._key), self._mark()
        guard = kv.compare(span, "VERSION", self._version)
        request = kv.txn([guard, *compares], [kv.put(self._key, mark, self.id), *operations], [span])
        try:
            answer = self._send(request)
        except OutcomeUnknown:
            self._lost += 1
            return self._settle(mark)
        except (NoLease, QuotaExceeded) as error:
            # The write that fills etcd's disk quota is both done and refused.
            found = self.read(span)[1][0]
            if isinstance(error, QuotaExceeded) and not (found and found[0].value == mark):
                raise
        else:
            self._lost = 0
            if answer.get("succeeded"):
                self._version, self.revision = self._version + 1, kv.revision_of(answer)
                return self.revision
            (found,) = kv.ranges_of(answer)
        if not found:
            raise Ended
        return self._outcome(found[0], mark)

    def _send(self, request: Json) -> Json:
        attempt = self._lost
        while True:
            try:
                return self.gateway.send("kv/txn", request, NEVER, attempt=attempt, leaving=self.claim)
            except Unavailable:
                attempt += 1

    def _settle(self, mark: bytes) -> int:
        """The answer to a write is lost. Use its version up, so that it has happened or never will, and look which."""
        span = kv.one(self._key)
        fence = kv.txn([kv.compare(span, "VERSION", self._version)], [kv.put(self._key, self._mark(), self.id)])
        why = "its session has ended since"
        try:
            if self._version:
                self.gateway.ask("kv/txn", fence, NEVER)
            if found := self.read(span)[1][0]:
                return self._outcome(found[0], mark)
        except CoordError as error:
            why = str(error)
        raise OutcomeUnknown(f"etcd's answer to the write was lost, and {why}; read before repeating it")

    def _outcome(self, found: kv.Pair, mark: bytes) -> int:
        if found.version < self._version:
            raise Ended  # this is the session as a backup had it
        self._version, self.revision = found.version, found.revision
        return found.revision if found.value == mark else 0

    def claim(self) -> None:
        """From here on the proposal may have happened."""
        if self.proposal is not None and not self.proposal.may_be_sent():
            raise GivenUp

    def _mark(self) -> bytes:
        return to_json({"owner": self.owner, "write": next(self._writes)})
