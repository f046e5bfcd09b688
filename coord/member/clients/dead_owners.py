"""Ends the sessions of owners whose process is certainly dead, so that nobody waits until their ttl has passed.

The end goes through the log, like every end of a session, and the locks are granted to the next waiters at once: a dead
process changes nothing any more. What it sent to other systems may still be on its way; fencing tokens are for that.

Members of one host also watch each other. When one dies, the others do for it what its own next process would: they end
its session, once no program relies on that any more, and look after the processes that were attached to it.

What must not live here: how the system reports a death (`coord.system.processes`).
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from coord.machine import commands
from coord.member import promised_leases
from coord.member.clients.context import ClientService
from coord.member.context import MemberContext
from coord.member.snapshots import Background
from coord.raft.batch import encode_entry
from coord.storage.directory import belongs_to
from coord.storage.lives import is_over, sweep
from coord.system.logs import Log
from coord.system.processes import Book, Deaths, Process, attached, this_process
from coord.wire.client_messages import Alive
from coord.wire.frame import Identity
from coord.wire.peer_messages import MemberAlive
from coord.wire.version import active

if TYPE_CHECKING:
    from coord.member.clients.connections import Client

_log = Log("coord.session")

#: The file in a data directory that lists the processes attached to the member.
CLIENTS = "clients"
#: Seconds for which a dead owner's session is looked for and ended: the longest ttl that a session can have.
_PATIENCE = 300.0
#: Heartbeats until the end is proposed again, because a leader that fails may lose a proposal.
_AGAIN = 4
#: Seconds after which the other members are told again where this one runs: some may have been started since.
_TELL_AGAIN = 5.0


class _Neighbour(NamedTuple):
    """Another member on this host, as it said itself."""

    incarnation: int
    process: Process
    #: Its own session.
    session: int
    #: Its data directory, which has to be readable here.
    directory: str


class _Remains(NamedTuple):
    """What a dead member has left in its data directory."""

    #: Until then, by `coord.system.clock`, programs may rely on its locks.
    promised: float
    #: The processes that were attached to it, by owner.
    attached: Mapping[str, Process]


class DeadOwners:
    """Invariant: for _PATIENCE seconds after a death, the owner's session is ended again and again while this member's
    copy of the state, which may be behind, still has one."""

    def __init__(self, replica: MemberContext, serving: ClientService) -> None:
        self._replica, self._serving = replica, serving
        #: None until `watch` is called: without it no death is noticed.
        self._deaths: Deaths | None = None
        self._background: Background | None = None
        self._book = Book(None)
        #: The member's data directory, and the boot of the system.
        self._directory: str | None = None
        self._boot = ""
        #: By owner: the processes of clients that have left this member, though their session was open.
        self._left: dict[str, Process] = {}
        #: By name.
        self._neighbours: dict[str, _Neighbour] = {}
        #: What the others are told of this member, but for its session; None: nothing.
        self._place: tuple[int, int, str] | None = None
        self._own_session: Callable[[], int] = int
        self._told, self._tell_at = 0, 0.0
        #: By owner and session, 0 for any: when to stop trying, and when to try next.
        self._owners: dict[tuple[str, int], list[float]] = {}

    def __len__(self) -> int:
        return len(self._owners)

    def watch(
        self, deaths: Deaths, background: Background, directory: str | None, own_session: Callable[[], int]
    ) -> None:
        """Begin to notice deaths. Processes that were attached to the previous process of this member may have died
        since, or with it.

        directory: the member's own, absolute; None: it has none, so the others are told nothing. own_session: its open
        session, 0 if there is none."""
        self._deaths, self._background, self._own_session = deaths, background, own_session
        self._book = Book(os.path.join(directory, CLIENTS) if directory is not None else None)
        process = this_process()
        self._directory, self._boot = directory, _boot_of(process)
        if directory is not None and process is not None:
            self._place = process.pid, process.started, f"{process.host} {directory}"
        for process in self._book.begin():
            self._end_former_lives(process)
            deaths.mind(process)
        if directory is not None:
            sweep(directory)

    # -- clients

    def alive(self, client: Client, message: Alive) -> None:
        """The client says which process it is. If that runs on this host, watch it; once for each connection."""
        process = Process(message.host, message.pid, message.started)
        if self._deaths is not None and client.process is None and self._deaths.sees(process):
            client.process = process
            self._end_former_lives(process)
            self._left.pop(client.name, None)
            self._book.add(client.name, process)
            self._deaths.mind(process)

    def _end_former_lives(self, process: Process) -> None:
        """End the sessions that the process had before it called exec, or before its container was started again."""
        if self._directory is None or _boot_of(process) != self._boot:
            return
        for owner in self._book.of(process):
            if is_over(self._directory, owner.rpartition("~")[2]):
                self._book.remove(owner)
                self._left.pop(owner, None)
                self.add(owner)

    def forget(self, client: Client) -> None:
        """The client has left this member. Its process stays watched until its session is over: a process that ends may
        have said good-bye before it could release what it holds."""
        if client.process is not None:
            self._left[client.name] = client.process
            self._let_go()

    def _let_go(self) -> None:
        """Stop watching the processes whose clients have left and have no session any more."""
        for owner, process in list(self._left.items()):
            if not self._replica.machine.session_of(owner):
                del self._left[owner]
                self._book.remove(owner)
                self._let_go_of(process)

    def _let_go_of(self, process: Process) -> None:
        """Stop watching the process if no owner is left there."""
        assert self._deaths is not None, "nobody is watched"
        if not self._book.of(process) and all(process != other.process for other in self._neighbours.values()):
            self._deaths.let_go(process)

    # -- members

    def _tell(self) -> None:
        """Tell the other members where this one runs."""
        replica, session = self._replica, self._own_session()
        due = replica.now >= self._tell_at or session != self._told
        if self._place is None or not session or not due or not active("member processes", replica.machine.protocol):
            return
        self._told, self._tell_at = session, replica.now + _TELL_AGAIN
        for name, record in replica.core.membership.members.items():
            # One that nobody has heard from does not know yet which group it belongs to.
            if record.incarnation and name != replica.identity.name:
                replica.send(name, MemberAlive(0, session, *self._place))

    def member_alive(self, sender: Identity, message: MemberAlive) -> None:
        """Another member says where it runs. If that is this host, watch its process."""
        host, _, directory = message.place.partition(" ")
        process = Process(host, message.pid, message.started)
        known = self._replica.core.membership.has(sender.name, sender.incarnation)
        before = self._neighbours.get(sender.name)
        seen = before is not None and before.process == process
        if self._deaths is None or not known or not (seen or self._deaths.sees(process)):
            return
        self._neighbours[sender.name] = _Neighbour(sender.incarnation, process, message.session, directory)
        if before is not None and before.process != process:
            self._let_go_of(before.process)
        self._deaths.mind(process)

    def _succeed(self, name: str, member: _Neighbour) -> None:
        """Do for a dead member what its own next process would, once it is known what that would find."""
        assert self._background is not None, "nobody is watched"
        # Not on the loop's thread: the disk may be what the other died of.
        self._background(lambda: partial(self._take_over, name, member, _remains_of(member)))

    def _take_over(self, name: str, member: _Neighbour, remains: _Remains | None) -> None:
        """remains: None: they cannot be read here."""
        assert self._deaths is not None, "nobody is watched"
        if remains is None:
            own = self._replica.identity.name
            _log.info("%s: member %s seems dead, but its directory is not to be read here: no help for it", own, name)
            return
        self.add(name, member.session, remains.promised)
        for owner, process in remains.attached.items():
            # A client's owner is used by one process only; a member's is not.
            if "~" in owner and process.host == member.process.host:
                self._left[owner] = process
                self._book.add(owner, process)
                self._deaths.mind(process)

    # -- the dead

    def bury(self, process: Process) -> None:
        """The process is certainly dead: end its sessions, and forget its clients."""
        for owner in self._book.of(process):
            self._book.remove(owner)
            self._left.pop(owner, None)
            self.add(owner)
            if self._directory is not None:
                is_over(self._directory, owner.rpartition("~")[2])  # which removes its file
        for client in [client for client in self._serving.clients.values() if client.process == process]:
            self._serving.forget(client)
        for name, member in list(self._neighbours.items()):
            if member.process == process:
                del self._neighbours[name]
                self._succeed(name, member)

    def add(self, owner: str, session: int = 0, not_before: float = 0.0) -> None:
        """`owner` is dead: end its session. If other processes may use the name, too, say which session."""
        now = self._replica.now
        self._owners.setdefault((owner, session), [now + _PATIENCE, max(now, not_before)])
        self.look()

    def look(self) -> None:
        """Propose the ends that are due, and tell the others where this member runs. Called once a heartbeat, and after
        each death."""
        replica = self._replica
        now = replica.now
        if self._left:
            self._let_go()
        if replica.core.leader is None:
            return
        self._tell()
        for (owner, only), times in list(self._owners.items()):
            session = replica.machine.session_of(owner)
            if session and only in (0, session) and now >= times[1]:
                times[1] = now + _AGAIN * replica.options.heartbeat
                _log.info("%s: the process of %s is dead: its session is ended", replica.identity.name, owner)
                # A sequence above all that the owner can have used.
                most = commands.SIGNED_MAX
                replica.outbox.add(encode_entry(commands.close_session(session, most, most - 1)))
            elif now >= times[0]:
                del self._owners[owner, only]


def _boot_of(process: Process | None) -> str:
    return process.host.partition("/")[0] if process is not None else ""


def _remains_of(member: _Neighbour) -> _Remains | None:
    """None if they cannot be read here. Blocks on the disk."""
    directory = member.directory
    if not belongs_to(directory, member.incarnation) or not promised_leases.can_tell(directory):
        return None
    return _Remains(promised_leases.promised(directory).until, attached(os.path.join(directory, CLIENTS)))
