"""A member's state for one attached client: its name, its session, and its in-flight commands."""

from __future__ import annotations

from collections import deque

from coord._consensus.machine import replies
from coord._consensus.security.permissions import Permissions
from coord._consensus.wire.client_messages import Attach
from coord._consensus.wire.frame import Identity
from coord._member.clients.inline_calls import PendingInlineCall
from coord._platform.processes import ProcessIdentity


class AttachedClient:
    """The state of one client connection.

    Invariant: `in_flight` lists the client's entries that were added to the outbox since its last restart and have not
    been applied yet, oldest first. `bytes` is their total size.
    """

    __slots__ = (
        "attach",
        "bytes",
        "last_contact",
        "in_flight",
        "incarnation",
        "key",
        "name",
        "lock_update_index",
        "revocations",
        "outcomes",
        "pinged_revision",
        "process",
        "queries",
        "permissions",
        "route",
        "seen_open",
        "session",
        "inline_call",
        "accepted_by_stream",
        "taken_at",
        "unacked_bytes",
        "unchecked",
        "version",
        "awaits_window",
        "watches",
        "welcome_fingerprint",
    )

    def __init__(self, route: bytes, sender: Identity, now: float) -> None:
        self.route = route
        #: The name under which it opens its sessions.
        self.name = sender.name
        self.incarnation = sender.incarnation
        #: The newest protocol version that the client supports.
        self.version = sender.max_version
        #: For an older client: the log index at which each unconfirmed revocation was first reported.
        self.revocations: dict[tuple[int, int], int] = {}
        #: Its connection's public key, or b"".
        self.key = b""
        #: The client's permissions, or None if it is unrestricted.
        self.permissions: Permissions | None = None
        #: The client's process, if it runs on this member's machine.
        self.process: ProcessIdentity | None = None
        self.last_contact = now
        #: The group fingerprint in the last `Welcome` sent to the client.
        self.welcome_fingerprint = 0
        #: The ID of the attached session, or 0 if there is none.
        self.session = 0
        #: Whether the session was open at the last check.
        self.seen_open = False
        #: An `Attach` that is still pending, because this member's state is behind what the client has seen.
        self.attach: Attach | None = None
        #: An `Attach` for a session that this member does not know, and that may belong to another client.
        self.unchecked: Attach | None = None
        #: The log index of the last lock update sent to the client.
        self.lock_update_index = 0
        #: The number of entries accepted from each of the client's command streams, by stream ID.
        self.accepted_by_stream: dict[int, int] = {}
        #: When the client's acknowledgement in `SessionReports.taken` was deferred.
        self.taken_at = now
        #: (sequence, size)
        self.in_flight: deque[tuple[int, int]] = deque()
        self.bytes = 0
        #: (sequence, reply) pairs to send once the current entries have been applied.
        self.outcomes: list[tuple[int, replies.Reply]] = []
        #: The client's pending inline call.
        self.inline_call: PendingInlineCall | None = None
        #: The latest config map revision that the client has echoed in a ping.
        self.pinged_revision = 0
        #: The number of the client's pending queries.
        self.queries = 0
        #: Numbers of its watches and observations.
        self.watches: set[int] = set()
        #: Unacknowledged bytes sent for these watches, and whether more data is waiting for the window to open.
        self.unacked_bytes = 0
        self.awaits_window = False
