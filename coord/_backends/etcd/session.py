"""An etcd session, which consists of a lease and a session key. The key is used to deduplicate and order writes.

Every write compares the version of the session key, and stores its own sequence number in that key. As a result, at
most one copy of a retried write is applied, and never after a later write or after the session has ended. If a
response is lost, the key shows whether the write was applied.
"""

import itertools
import math
from collections.abc import Sequence

from coord._backends.etcd import kv
from coord._backends.etcd.epoch import Epoch, raise_epoch
from coord._backends.etcd.gateway import Gateway, Json, NoLease
from coord._backends.etcd.layout import OTHER, Layout, new_lease, to_json
from coord._client.proposals import Proposal
from coord.errors import CoordError, OutcomeUnknown, QuotaExceeded, Unavailable
from coord.options import Options

#: The deadline for requests that are retried until etcd responds or the client stops. Callers have their own timeouts.
NO_DEADLINE = math.inf


class SessionEnded(Exception):
    """The session has ended. The command had no effect."""


class ProposalAbandoned(Exception):
    """The caller has stopped waiting. The command had no effect."""


class EtcdSession:
    """A session in etcd. Its methods block. Only the writer thread calls them, except for `renew` and
    `drop_delay_leases`."""

    def __init__(self, gateway: Gateway, layout: Layout, options: Options, owner: str, id: int) -> None:
        self.gateway, self.layout, self.options, self.owner = gateway, layout, options, owner
        #: The session id, which is also the id of its lease.
        self.id = id
        self.epoch = Epoch(0, 0)
        #: The revision of the session's last write.
        self.revision = 0
        #: Whether the session has ended or was abandoned. Any thread may set this.
        self.over = False
        #: The proposal that is being executed, if any.
        self.proposal: Proposal | None = None
        self._key = layout.session(id)
        self._version = 0
        #: The number of consecutive lost responses. Each one increases the timeout, in case etcd is slow.
        self._lost = 0
        self._writes = itertools.count(1)
        #: The lock-delay leases, keyed by the number of seconds by which they outlast the session's lease.
        self._delays: dict[int, int] = {}

    def open(self) -> None:
        """Create the session's lease and key.

        Raises Unavailable while `coord move` is moving the group into this etcd cluster.
        """
        moving = kv.one(self.layout.moving)
        retries = self.gateway.retries("open a session")
        while not self._version:
            if self.read(moving)[1][0]:
                raise Unavailable(
                    f"A move of group {self.layout.group!r} into this etcd cluster is in progress or was interrupted. "
                    "Nothing was started. Wait for `coord move` to finish, or repeat or undo the move."
                )
            self.read_epoch()
            kv.grant(self.gateway, self.id, math.ceil(self.options.session_ttl), NO_DEADLINE)
            if not self.commit([kv.compare(moving, "VERSION", 0)], ()):
                retries.failed()

    def read_epoch(self) -> None:
        self.epoch = raise_epoch(self.gateway, self.layout, self.epoch.number, NO_DEADLINE)

    def renew(self, deadline: float) -> bool:
        """Renew the session, and return whether it is alive.

        A renewed session is valid for `session_ttl`, measured from the start of this call. Raises Unavailable if the
        session's state is unknown.
        """
        return kv.keep_alive(self.gateway, [self.id, *self._delays.copy().values()], self._key, deadline) is not None

    def drop_delay_leases(self) -> None:
        """Stop renewing the lock-delay leases. The session must not hold or be waiting for any lock."""
        self._delays = {}

    def close(self) -> None:
        """End the session, and release its locks without a lock-delay."""
        for lease in (*self._delays.values(), self.id):
            kv.revoke(self.gateway, lease, NO_DEADLINE)

    def end_other(self, hex_id: str) -> int:
        """Make a session expire, and return the revision. Without its key, the owner stops writing and renewing.

        Revoking the lease instead would free the locks while their owner still trusts them.
        """
        self.claim()
        delete = kv.delete(kv.one(self.layout.sessions + hex_id.encode()))
        return kv.revision_of(self.gateway.call("kv/txn", kv.txn((), [delete]), NO_DEADLINE))

    def delay_lease(self, seconds: int) -> int:
        """Return a lease for lock-delay keys. Its TTL is `seconds` longer than the session's TTL."""
        if seconds not in self._delays:
            ttl = math.ceil(self.options.session_ttl) + seconds
            self._delays[seconds] = kv.grant(self.gateway, new_lease(OTHER), ttl, NO_DEADLINE)
        return self._delays[seconds]

    def read(self, *spans: Json) -> tuple[int, list[list[kv.Pair]]]:
        return kv.read(self.gateway, spans, NO_DEADLINE)

    def commit(self, compares: Sequence[Json], operations: Sequence[Json]) -> int:
        """Apply `operations` if `compares` succeed, and return the revision of the write.

        Returns 0 if nothing was written, in which case the caller should read again and retry. Raises SessionEnded or
        ProposalAbandoned if the command had no effect. Raises OutcomeUnknown if a response was lost and the outcome can
        no longer be determined. The session must then be abandoned.
        """
        span, mark = kv.one(self._key), self._mark()
        guard = kv.compare(span, "VERSION", self._version)
        request = kv.txn([guard, *compares], [kv.put(self._key, mark, self.id), *operations], [span])
        try:
            answer = self._send(request)
        except OutcomeUnknown:
            self._lost += 1
            return self._settle(mark)
        except (NoLease, QuotaExceeded) as error:
            # etcd applies the write that exceeds its disk quota, but still returns an error for it.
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
            raise SessionEnded
        return self._outcome(found[0], mark)

    def _send(self, request: Json) -> Json:
        attempt = self._lost
        while True:
            try:
                return self.gateway.send("kv/txn", request, NO_DEADLINE, attempt=attempt, before_send=self.claim)
            except Unavailable:
                attempt += 1

    def _settle(self, mark: bytes) -> int:
        """Determine the outcome of a write whose response was lost. Return its revision, or 0 if it was not applied.

        This first increments the version of the session key, which prevents the write from being applied later.
        """
        span = kv.one(self._key)
        fence = kv.txn([kv.compare(span, "VERSION", self._version)], [kv.put(self._key, self._mark(), self.id)])
        why = "the session has since ended"
        try:
            if self._version:
                self.gateway.call("kv/txn", fence, NO_DEADLINE)
            if found := self.read(span)[1][0]:
                return self._outcome(found[0], mark)
        except CoordError as error:
            why = str(error)
        raise OutcomeUnknown(
            f"etcd's response to the write was lost, and its outcome is unknown ({why}). "
            "Check whether it took effect before retrying."
        )

    def _outcome(self, found: kv.Pair, mark: bytes) -> int:
        if found.version < self._version:
            raise SessionEnded  # this is an older version of the session, restored from a backup
        self._version, self.revision = found.version, found.revision
        return found.revision if found.value == mark else 0

    def claim(self) -> None:
        """Record that the current proposal is about to be sent, and may therefore take effect.

        Raises ProposalAbandoned if the proposal's caller has stopped waiting.
        """
        if self.proposal is not None and not self.proposal.may_be_sent():
            raise ProposalAbandoned

    def _mark(self) -> bytes:
        return to_json({"owner": self.owner, "write": next(self._writes)})
