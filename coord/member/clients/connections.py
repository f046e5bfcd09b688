"""One client as its home sees it: its name, its session, and its commands that are still on their way.

What must not live here: anything that acts on a client (`coord.member.clients.service` and the modules it names).
"""

from __future__ import annotations

from collections import deque

from coord.machine import replies
from coord.member.clients.side_calls import SideCall
from coord.security.permissions import Rights
from coord.system.processes import Process
from coord.wire.client_messages import Attach
from coord.wire.frame import Identity


class Client:
    """One connection, and the client at its other end.

    Invariant: `in_flight` lists the client's entries that were put in the outbox since the outbox last started over and
    are not yet seen applied, oldest first. `bytes` is their total size.
    """

    __slots__ = (
        "attach",
        "bytes",
        "heard_at",
        "in_flight",
        "incarnation",
        "key",
        "name",
        "news",
        "outcomes",
        "pinged_revision",
        "process",
        "queries",
        "rights",
        "route",
        "seen_open",
        "session",
        "side",
        "subscriptions",
        "taken_at",
        "told_bytes",
        "version",
        "wants_room",
        "watches",
        "welcomed_as",
    )

    def __init__(self, route: bytes, sender: Identity, now: float) -> None:
        self.route = route
        #: The name under which it opens its sessions.
        self.name = sender.name
        self.incarnation = sender.incarnation
        #: Newest version of the protocol that it speaks.
        self.version = sender.speaks
        #: Its connection's public key, or b"". Kept here because the transport's cache of keys is bounded.
        self.key = b""
        #: What it may do; None: everything.
        self.rights: Rights | None = None
        #: The process it runs in, if that is on this member's host.
        self.process: Process | None = None
        self.heard_at = now
        #: The group's fingerprint in the Welcome that it was sent.
        self.welcomed_as = 0
        #: 0: no session is attached.
        self.session = 0
        #: Whether the session was open when this member last looked.
        self.seen_open = False
        #: The Attach that is not answered yet, because this member's state is behind what the client has seen.
        self.attach: Attach | None = None
        #: The log index as of which the client was last told how its lock requests stand.
        self.news = 0
        #: How many entries of each stream were taken.
        self.subscriptions: dict[int, int] = {}
        #: Since when its acknowledgement in `SessionReports.taken` has been waiting.
        self.taken_at = now
        #: (sequence, size)
        self.in_flight: deque[tuple[int, int]] = deque()
        self.bytes = 0
        #: (sequence, reply), to be sent at the end of this step of the state.
        self.outcomes: list[tuple[int, replies.Reply]] = []
        #: Its side call that has no answer yet.
        self.side: SideCall | None = None
        #: The newest revision of the config map that it has repeated in a ping.
        self.pinged_revision = 0
        #: How many of its questions are not answered.
        self.queries = 0
        #: Numbers of its watches and observations.
        self.watches: set[int] = set()
        #: Bytes sent to it for these and not yet acknowledged; and whether there is more to send, but no room for it.
        self.told_bytes = 0
        self.wants_room = False
