"""The lock commands of one session, carried out in etcd. On the thread that writes.

A request takes the lock itself, by a write that requires that nobody has taken it since the request looked.

What must not live here: who may take it (`coord.etcd.lock_state`), when to look again (`coord.etcd.engine`).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from coord.errors import IdentityError, QuotaExceeded
from coord.etcd import kv
from coord.etcd.gateway import Json
from coord.etcd.layout import OTHER, new_lease, to_etcd
from coord.etcd.lock_state import DELAY, EXCLUSIVE, SHARED, TAKEN, WAITING, Claim, Found, LockState
from coord.etcd.session import NEVER, Ended, EtcdSession
from coord.machine import replies
from coord.machine.commands import Command
from coord.machine.replies import Reply
from coord.wire.owner_names import shown

_NANOSECONDS = 1_000_000_000


class Standing(NamedTuple):
    """How a request of this session stands."""

    name: str
    claim: Claim
    #: 0 while it waits.
    token: int


class SessionLocks:
    def __init__(self, session: EtcdSession) -> None:
        self._session = session
        self._requests: dict[int, Standing] = {}
        self._news: dict[int, Standing | None] = {}

    def take_news(self) -> dict[int, Standing | None]:
        """The requests that have changed since the last call; None for those that are gone."""
        news, self._news = self._news, {}
        return news

    def acquire(self, command: Command) -> Reply:
        _, id, request, _, name, shared, permits, priority, wait, delay, reclaim, value = command
        session = self._session
        seconds = -(-delay // _NANOSECONDS)
        claim = Claim(session.owner, id, request, shared, permits, priority, seconds, _text(value), time.time_ns())
        # Most locks are free, and to try that spares a read.
        state = LockState(session.layout.lock(name), 0, ())
        while state.permits in (0, permits):
            lifted = state.reclaimable(claim.owner) if reclaim else []
            slot = lifted[0].claim.slot if lifted else state.slot_for(claim)
            if slot >= 0:
                if token := self._take(name, state, claim._replace(slot=slot), lifted):
                    return replies.GRANTED, token, slot
            elif not wait:
                return replies.DENIED, next((one.claim.owner for one in state.holders.values()), "")
            elif len(state.queue) >= session.options.max_waiters:
                return replies.QUEUE_FULL, session.options.max_waiters
            elif session.commit((), [kv.put(claim.key(state.prefix, WAITING), claim.encode(), id)]):
                self._note(request, Standing(name, claim, 0))
                return replies.WAITING_REPLY
            state = self._read(name)
        return replies.PERMITS_DIFFER, state.permits

    def serve(self, name: str) -> None:
        """Take the lock for the requests whose turn it is, and note those whose keys are gone."""
        state = self._read(name)
        for request, (of, claim, token) in list(self._requests.items()):
            id = claim.session, request
            if of != name:
                continue
            while not token and id in state.queue and (slot := state.slot_for(claim)) >= 0:
                token = self._take(name, state, claim._replace(slot=slot), [state.queue[id]])
                state = self._read(name)
            if id not in (state.holders if token else state.queue):
                self._lost(name, claim, bool(token))

    def release(self, command: Command) -> Reply:
        name, request, _, successor = command[4:]
        if successor and request in self._requests:
            with suppress(QuotaExceeded, IdentityError):
                self._name_successor(name, successor)
        reply = self.cancel(command)
        return reply if reply[2] else replies.NOT_HELD_REPLY

    def cancel(self, command: Command) -> Reply:
        """These keys are never made again, so this is harmless to repeat; and it works while etcd is full."""
        session, (name, request) = self._session, command[4:6]
        prefix, claim = session.layout.lock(name), Claim(session=session.id, request=request)
        deletes = [kv.delete(kv.one(claim.key(prefix, kind))) for kind in (DELAY, WAITING, EXCLUSIVE, SHARED)]
        session.claim()
        answer = session.gateway.ask("kv/txn", kv.txn((), deletes), NEVER)
        self._note(request, None)
        found = sum(int(one["response_delete_range"].get("deleted", 0)) for one in answer["responses"][1:])
        return replies.OK, kv.revision_of(answer), found

    def set_value(self, command: Command) -> Reply:
        def write(state: LockState, hold: Found) -> Reply | None:
            put = kv.put(hold.pair.key, hold.claim._replace(value=_text(command[7])).encode(), hold.pair.lease)
            revision = self._session.commit([still_there(hold)], [put])
            return (replies.OK, revision, 1) if revision else None

        return self._while_held(command, write)

    def downgrade(self, command: Command) -> Reply:
        def write(state: LockState, hold: Found) -> Reply | None:
            if hold.claim.shared or hold.claim.permits != 1:
                return replies.NOT_HELD_REPLY
            token = self._take(command[4], state, hold.claim._replace(shared=True), [hold])
            return (replies.GRANTED, token, 0) if token else None

        return self._while_held(command, write)

    def _while_held(self, command: Command, write: Callable[[LockState, Found], Reply | None]) -> Reply:
        name, request, token = command[4:7]
        while True:
            state = self._read(name)
            hold = state.holders.get((self._session.id, request))
            if hold is None or hold.token != token:
                return replies.NOT_HELD_REPLY
            if (reply := write(state, hold)) is not None:
                return reply

    def _take(self, name: str, state: LockState, claim: Claim, replaced: Sequence[Found]) -> int:
        """Make `claim` a hold, in place of the `replaced` keys. Returns its token; 0: `state` is out of date."""
        session, prefix = self._session, state.prefix
        joined = [one for one in state.holders.values() if one.claim.shared][:1]
        claim = claim._replace(epoch=session.epoch.number, joined=joined[0].token if joined else 0)
        claim = claim._replace(since=time.time_ns())
        compares = [
            # Only a newcomer must mind those who have begun to wait since.
            kv.compare(kv.under(prefix + TAKEN if replaced else prefix), "MOD", state.revision + 1, "LESS"),
            kv.compare(kv.one(session.layout.epoch), "MOD", session.epoch.revision),
            # Had the joined hold ended, an exclusive one with a higher token could have come and gone.
            *map(still_there, (*replaced, *joined)),
        ]
        writes = [kv.delete(kv.one(one.pair.key)) for one in replaced]
        writes.append(kv.put(claim.held_key(prefix), claim.encode(), session.id))
        if claim.delay:
            writes.append(kv.put(claim.key(prefix, DELAY), claim.encode(), session.outlasting(claim.delay)))
        revision = session.commit(compares, writes)
        if not revision:
            return 0
        self._note(claim.request, Standing(name, claim, claim.token(revision)))
        return claim.token(revision)

    def _name_successor(self, name: str, owner: str) -> None:
        while True:
            state = self._read(name)
            first = next((one for one in state.queue.values() if shown(one.claim.owner) == shown(owner)), None)
            if first is None:
                return
            put = kv.put(first.pair.key, first.claim._replace(named=state.revision).encode(), first.pair.lease)
            if self._session.commit([still_there(first)], [put]):
                return

    def _lost(self, name: str, claim: Claim, held: bool) -> None:
        """Somebody has deleted the request's key. Its delay begins now: its present lease would be renewed for ever."""
        session, done = self._session, not (held and claim.delay)
        key = claim.key(session.layout.lock(name), DELAY)
        while not done:
            lease = kv.grant(session.gateway, new_lease(OTHER), claim.delay, NEVER)
            done = bool(session.commit((), [kv.put(key, claim.encode(), lease)]))
        self._note(claim.request, None)

    def _read(self, name: str) -> LockState:
        session, layout = self._session, self._session.layout
        spans = kv.under(layout.lock(name)), kv.one(layout.epoch), kv.one(layout.session(session.id))
        revision, (pairs, epoch, own) = session.read(*spans)
        if not own or session.over:
            raise Ended
        if not epoch or epoch[0].revision != session.epoch.revision:
            session.read_epoch()
        return LockState(layout.lock(name), revision, pairs)

    def _note(self, request: int, standing: Standing | None) -> None:
        self._news[request] = standing
        if standing is None:
            self._requests.pop(request, None)
        else:
            self._requests[request] = standing


def still_there(found: Found) -> Json:
    return kv.compare(kv.one(found.pair.key), "CREATE", found.pair.created)


def _text(value: bytes) -> str:
    return to_etcd(value).decode() if value else ""
