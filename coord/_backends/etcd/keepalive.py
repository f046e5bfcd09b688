"""Renews a session, and checks that the session and its held locks still exist in etcd. Runs on a worker thread."""

from collections.abc import Sequence
from contextlib import closing, suppress
from itertools import batched
from typing import NamedTuple

from coord._backends.etcd import kv
from coord._backends.etcd.epoch import raise_epoch
from coord._backends.etcd.gateway import Gateway
from coord._backends.etcd.locks import LockRequestState
from coord._backends.etcd.renewal_schedule import RenewalPlan
from coord._backends.etcd.session import EtcdSession
from coord._platform.clock import clock
from coord.errors import CoordError, IdentityError

_KEYS_PER_READ = 64


class KeepaliveResult(NamedTuple):
    ended: bool
    #: Requests whose holds have no key.
    missing: list[int]
    #: The session's own key is the only one on its lease. False if that was not checked.
    unused: bool = False


def send_keepalive(
    session: EtcdSession, holds: Sequence[LockRequestState], plan: RenewalPlan | None
) -> KeepaliveResult:
    """Renew the session, or only read its key if `plan` is None. Raises Unavailable if the session's state is unknown.
    Any other error is fatal for the client."""
    gateway, layout = session.gateway, session.layout
    deadline = clock() + max(1.0, session.options.jeopardy)
    try:
        if plan is None:
            was_open = bool(session.revision)
            (found,) = kv.read(gateway, [kv.one(layout.session(session.id))], deadline)[1]
            return KeepaliveResult(was_open and not found, [])
        if not plan.verifies and _extend(session, deadline):
            return KeepaliveResult(False, [])
        if not session.renew(deadline):
            return KeepaliveResult(True, [])
        missing = []
        for some in batched(holds, _KEYS_PER_READ):
            spans = [{**kv.one(hold.claim.held_key(layout.lock(hold.name))), "keys_only": True} for hold in some]
            found_keys = kv.read(gateway, spans, deadline)[1]
            missing += [hold.claim.request for hold, pairs in zip(some, found_keys, strict=True) if not pairs]
        return KeepaliveResult(False, missing, plan.checks_use and _is_unused(session))
    except IdentityError:
        if gateway.revision_regressed:
            # etcd was restored with its old cluster id, which a new client could not detect.
            with closing(Gateway(gateway.address)) as other, suppress(CoordError):
                raise_epoch(other, layout, session.epoch.number + 1, clock() + session.options.default_timeout)
        raise


def _extend(session: EtcdSession, deadline: float) -> bool:
    """Renew the session's lease with a single request, and return whether that was sufficient.

    Returns False if the lease no longer exists, or if the server reports an older revision than this client has seen.
    Such a server is either lagging or was restored from a backup, and only a linearizable read can determine which.
    """
    reached = session.gateway.revision
    answer = session.gateway.call("lease/keepalive", {"ID": str(session.id)}, deadline)
    return int(answer.get("TTL", 0)) > 0 and kv.revision_of(answer) >= reached


def _is_unused(session: EtcdSession) -> bool:
    request = {"ID": str(session.id), "keys": True}
    try:
        answer = session.gateway.call("lease/timetolive", request, clock() + session.options.keepalive)
    except CoordError:
        return False  # the renewal is still valid
    return len(answer.get("keys", ())) == 1
