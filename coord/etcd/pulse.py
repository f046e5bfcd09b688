"""What a client asks etcd once in each `keepalive`, on a thread of its own: are its session and its holds there?"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress
from typing import NamedTuple

from coord.errors import CoordError, IdentityError
from coord.etcd import kv
from coord.etcd.epoch import raise_epoch
from coord.etcd.gateway import Gateway
from coord.etcd.locks import Standing
from coord.etcd.session import EtcdSession
from coord.system.clock import clock

_KEYS_AT_ONCE = 64


class Pulse(NamedTuple):
    ended: bool
    #: Requests whose holds have no key.
    missing: list[int]


def take_pulse(session: EtcdSession, holds: Sequence[Standing], *, renews: bool) -> Pulse:
    """Unavailable: nothing is known. After any other error the client cannot go on."""
    gateway, layout = session.gateway, session.layout
    deadline = clock() + max(1.0, session.options.jeopardy)
    try:
        if not renews:
            was_open = bool(session.revision)
            (found,) = kv.read(gateway, [kv.one(layout.session(session.id))], deadline)[1]
            return Pulse(was_open and not found, [])
        if not session.renew(deadline):
            return Pulse(True, [])
        missing = []
        for start in range(0, len(holds), _KEYS_AT_ONCE):
            some = holds[start : start + _KEYS_AT_ONCE]
            spans = [{**kv.one(hold.claim.held_key(layout.lock(hold.name))), "keys_only": True} for hold in some]
            there = kv.read(gateway, spans, deadline)[1]
            missing += [hold.claim.request for hold, pairs in zip(some, there, strict=True) if not pairs]
        return Pulse(False, missing)
    except IdentityError:
        if gateway.went_back:
            # Restored under its old cluster id, which no new client can tell.
            with closing(Gateway(gateway.address)) as other, suppress(CoordError):
                raise_epoch(other, layout, session.epoch.number + 1, clock() + session.options.default_timeout)
        raise
