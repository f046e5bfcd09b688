"""Members and their clients in virtual time.

Frames are lost, duplicated and delayed, members die and restart, links are cut or reset, and clients pause. Each client
is a real `Remote` with a workload that its responses drive. Assertions check the safety properties during the run.
"""

import random
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import coord
from coord._client.lock_request import BORROWED, GRANTED, HELD, OVER, LockRequest
from coord._client.proposals import Proposal
from coord._client.remote import inline_calls
from coord._client.remote.engine import Remote
from coord._client.remote.member_selector import MemberSelector
from coord._client.remote.queries import Query
from coord._client.remote.subscriptions import BEGINNING, KeyMirror
from coord._consensus.machine import commands, replies
from coord._consensus.machine.records import KeyChange
from coord._consensus.machine.values import decode_value, encode_value
from coord._consensus.wire.client_messages import OK, QueryResponse
from coord._consensus.wire.frame import Identity
from coord._features.calls.inline_caller import MAX_WAIT_SECONDS
from coord.testing.hardware import Hardware, address_of
from coord.testing.network import NetworkConditions, between
from coord.testing.simulation import Simulation
from coord.testing.virtual import DiskWatcher
from coord.transports.base import DOWN, UP, PeerEvent

NAMES = ("a", "b", "c")
OPTIONS = replace(
    coord.Options(),
    heartbeat=0.05,
    election_timeout=(0.3, 0.6),
    session_ttl=2.0,
    session_grace=4.0,
    snapshot_entries=400,
    history_revisions=60,
)
COUNTER, LOCK = "p/counter", "lock"
#: The prefix of the names that inline connections have on the simulated network.
INLINE = "side-"


class ClientSimulation(Simulation):
    """Three members, and clients on separate hosts."""

    def __init__(self, seed: int, clients: int = 3, *, rough: bool = True, names: tuple[str, ...] = NAMES) -> None:
        self.rng = random.Random(seed)
        conditions = NetworkConditions()
        conditions.delay, conditions.jitter = 0.002, 0.01
        if rough:
            conditions.loss, conditions.duplicate, conditions.late, conditions.late_by = 0.02, 0.02, 0.02, 0.3
        super().__init__(
            seed,
            names,
            dict.fromkeys(names, OPTIONS),
            conditions=conditions,
            hardware=Hardware(sync_time=0.002, snapshot_time=0.01, segment_bytes=1 << 16),
            watcher=DiskWatcher(),
        )
        self.clients = {
            name: SimClient(self, name, rough) for name in (f"client-{number}" for number in range(clients))
        }
        #: The callback that waits on each inline connection.
        self.inline_calls: dict[str, Callable[[bytes | None], None]] = {}
        #: Every token granted, in the order of the notifications.
        self.tokens: list[int] = []
        for name in names:
            self.start(name)

    def _arrived(self, target: str, source: str, frame: bytes) -> None:
        client = self.clients.get(target)
        if target.startswith(INLINE):
            self.inline_calls.pop(target, lambda frame: None)(frame)
        elif client is not None:
            client.receive(source, frame)
        else:
            super()._arrived(target, source, frame)

    def holders(self) -> list[str]:
        """Return the clients that currently rely on the lock."""
        return [name for name, client in self.clients.items() if client.relies()]

    def disturb(self, until: float) -> None:
        """Inject a random fault, and schedule the next one."""
        now, rng = self.timeline.now, self.rng
        if now >= until:
            return
        what = rng.choice(("kill", "kill", "cut", "cut", "heal", "pause", "pause client", "break", "leave", "reset"))
        name, client = rng.choice(NAMES), rng.choice(list(self.clients.values()))
        if what == "kill" and len(self.alive()) == len(NAMES):
            self.kill(name)
            self.timeline.after(rng.uniform(0.05, 2.0), self._start, name)
        elif what == "cut":
            one, other = rng.choice([(client.name, name), (name, client.name), (name, rng.choice(NAMES))])
            if one != other:
                self.cut([(one, other)])
                self.timeline.after(rng.uniform(0.1, 3.0), self.network.restore, [(one, other)])
        elif what == "heal":
            self.heal()
        elif what == "pause":
            self.pause(name, rng.uniform(0.1, 1.5))
        elif what == "pause client":
            client.pause(rng.choice((0.3, 1.0, 3.0)))
        elif what == "break":
            client.events.append(PeerEvent(DOWN, address_of(name)))
            client.schedule_iteration()
        elif what == "reset":
            self.reset(client, name)
        elif what == "leave" and client.remote.connection.selector.attached_address is not None:
            client.remote.connection._detach("for the test")
            client.schedule_iteration()
        self.timeline.after(rng.uniform(0.02, 0.6), self.disturb, until)

    def reset(self, client: SimClient, name: str) -> None:
        """Reset the connections of the member `name` and of `client`, which drops the frames in flight."""
        self.network.reset(between([name], NAMES))
        if (attached := client.remote.connection.selector.attached_address) is not None:
            self.network.reset(between([client.name], NAMES))
            # The client learns of the new connection only a little later.
            client.later(lambda: client.events.append(PeerEvent(UP, attached)), 0.3)

    def _start(self, name: str) -> None:
        if self.live_process(name) is None:
            self.start(name)


class SimClient:
    """One client and its workload."""

    def __init__(self, sim: ClientSimulation, name: str, rough: bool) -> None:
        self.sim = sim
        self._stalls = 0.01 if rough else 0.0
        self.name = name
        self.rng = random.Random(f"{sim.seed} {name}")
        self.inbox: list[tuple[bytes, bytes]] = []
        self.events: list[PeerEvent] = []
        self.proposals: list[Proposal] = []
        #: As `Loop.post`.
        self.calls: list[Callable[[], None]] = []
        self.paused_until = 0.0
        self._planned: float | None = None
        self._is_overdue = False
        self._peers: frozenset[str] = frozenset()
        self.remote = Remote(
            Identity(f"{name}~00000001", self.rng.getrandbits(64) | 1, 0),
            sim.group,
            MemberSelector([address_of(member) for member in NAMES], self.rng),
            OPTIONS,
            send=self._send,
            set_peers=self._set_peers,
            rng=self.rng,
            now=sim.timeline.now,
        )
        # Results.
        self.added = self.unknown = self.conflicts = 0
        self.grants = self.losses = 0
        self.request: LockRequest | None = None
        self.busy = False
        self.wants = True
        self.read_last = self.wrote_last = 0
        #: Inline calls that were answered, and those that fell back to the general path.
        self.inline_answers = self.sent_again = 0
        self.watched: list[int] = []
        self.restarts = 0
        self.mirror = KeyMirror(lambda: None, lambda error: None)
        sim.timeline.after(0.0, self._begin)

    # The interface to the simulation.

    def _send(self, address: str, frame: bytes) -> bool:
        place = self.sim.place_at(address)
        if place is None or address not in self._peers:
            return False
        self.sim.network.send(self.name, place, frame)
        return True

    def _set_peers(self, peers: Any) -> None:
        for address in peers.keys() - self._peers:
            place = self.sim.place_at(address)
            if place is not None and self.sim.live_process(place) is not None:
                self.events.append(PeerEvent(UP, address))
        self._peers = frozenset(peers)

    def receive(self, source: str, frame: bytes) -> None:
        self.inbox.append((address_of(source).encode(), frame))
        self.schedule_iteration()

    def pause(self, seconds: float) -> None:
        self.paused_until = max(self.paused_until, self.sim.timeline.now + seconds)

    def schedule_iteration(self, at: float = 0.0) -> None:
        at = max(at, self.sim.timeline.now, self.paused_until)
        if self._planned is None or at < self._planned:
            self._planned = at
            self.sim.timeline.at(at, self._iterate, at)

    def _iterate(self, at: float) -> None:
        if self._planned != at:
            return
        self._planned = None
        now = self.sim.timeline.now
        if now < self.paused_until:
            self.schedule_iteration(self.paused_until)
            return
        while self.calls:
            self.calls.pop(0)()
        frames, self.inbox = self.inbox, []
        events, self.events = self.events, []
        proposals, self.proposals = self.proposals, []
        due = self.remote.iterate(now, frames, events, proposals)
        # An answer may lead to a request, which the next iteration sends.
        was_overdue, self._is_overdue = self._is_overdue, due <= now - 1e-9
        assert frames or not (was_overdue and self._is_overdue), f"{self.name} is in a busy loop"
        holders = self.sim.holders()
        assert len(holders) <= 1, f"{holders} all rely on one lock"
        self.schedule_iteration(max(due, now + 1e-4))

    # The workload.

    def _begin(self) -> None:
        if not self.wants:
            return
        self._watch(BEGINNING)
        self.remote.subscriptions.watch("p/", BEGINNING, self.mirror)
        self._add()
        self._acquire()
        self._read()
        self.schedule_iteration()

    def later(self, function: Callable[[], None], longest: float = 0.05) -> None:
        def act() -> None:
            if self.sim.timeline.now < self.paused_until:
                self.sim.timeline.at(self.paused_until, act)
                return
            function()
            self.schedule_iteration()

        self.sim.timeline.after(self.rng.uniform(0.0, longest), act)

    # Inline calls. The loop continues even while the caller is paused.

    def _call(self, call: Proposal | Query) -> None:
        attached = inline_calls.address_for(self.remote, call) if self.rng.random() < 0.7 else None
        if attached is None:
            self._use_general_path(call)
            return
        sim, place = self.sim, f"{INLINE}{self.rng.getrandbits(64)}"

        def came(frame: bytes | None) -> None:
            pause = self.rng.choice((1.0, 3.0)) if not sim.network.calm and self.rng.random() < self._stalls else 0.0
            sim.timeline.after(pause, self._came, call, frame)

        sim.inline_calls[place] = came
        sim.network.send(place, sim.place_at(attached), inline_calls.frame_of(self.remote, call, sim.timeline.now))
        sim.timeline.after(MAX_WAIT_SECONDS, lambda: sim.inline_calls.pop(place, lambda frame: None)(None))

    def _came(self, call: Proposal | Query, frame: bytes | None) -> None:
        answer = None if frame is None else inline_calls.answer_in(self.remote, call, frame)
        if answer is None:
            self.sent_again += 1
            self._use_general_path(call)
            return
        self.inline_answers += 1
        self.remote.numbering.advance()
        if not (isinstance(call, Proposal) and call.queued):  # otherwise the loop also completes it
            call.done(answer)

    def _use_general_path(self, call: Proposal | Query) -> None:
        if isinstance(call, Query):
            self.remote.queries.add(call)
        elif inline_calls.needs_sending(self.remote, call):
            self.proposals.append(call)
        self.schedule_iteration()

    # Increments by compare-and-set.

    def _add(self) -> None:
        if not self.wants:
            return
        self.busy = True
        self._ask("get", (COUNTER,), self._found, linearizable=True)

    def _found(self, answer: Any) -> None:
        assert isinstance(answer, QueryResponse) and answer.status == OK, answer
        row = answer.value
        value, revision = (0, 0) if row is None else (decode_value(row[1]), row[2])
        assert isinstance(value, int)
        arguments = (COUNTER, encode_value(value + 1), False, 0, revision)
        limits = {"most": 100, "max_bytes": 1 << 20, "timeout": 0.0, "expires_at": float("inf")}
        proposal = self.remote.numbering.begin(commands.put, arguments, partial(self._put, value + 1), **limits)
        if proposal is None:
            self.later(self._add)
        else:
            self._call(proposal)

    def _put(self, value: int, reply: Any) -> None:
        self.busy = False
        if isinstance(reply, coord.OutcomeUnknown):
            self.unknown += 1
        elif reply[0] == replies.CONFLICT:
            self.conflicts += 1
        else:
            assert reply[0] == replies.OK, reply
            self.added += 1
            self.wrote_last = value
        self.later(self._add)

    # The lock.

    def _acquire(self) -> None:
        if self.wants:
            last, cached = self.request, self.grants % 4 < 3
            self.request = LockRequest(LOCK, delay=0, cached=cached, notify=self._granted, lost=self._lost)
            if cached and self.remote.requests.acquire_locally(self.request, self.sim.timeline.now):
                assert self.request.token == last.token == max(self.sim.tokens), "a stale token is reused"
                self.grants += 1
                self.later(partial(self._release, self.request), 0.3)
            else:
                self.remote.requests.acquire(self.request)

    def relies(self) -> bool:
        request = self.request
        return (
            request is not None
            and request.state in (HELD, BORROWED)
            and request.notified
            and request.lease is not None
            and request.lease.is_valid(self.sim.timeline.now)
        )

    def _granted(self, request: LockRequest) -> None:
        assert request.outcome == GRANTED, request.error
        assert not self.sim.tokens or request.token > max(self.sim.tokens), "a token did not increase"
        self.sim.tokens.append(request.token)
        self.grants += 1
        self.later(partial(self._release, request), 0.3)

    def _release(self, request: LockRequest) -> None:
        if request.cached and self.remote.requests.release_locally(request, self.sim.timeline.now):
            self.later(self._acquire)
        elif request.state == HELD:
            self.remote.requests.release(request, lambda reply: self.later(self._acquire))

    def _lost(self, request: LockRequest, reason: str) -> None:
        self.losses += 1
        self.later(self._acquire)

    # Monotonic reads.

    def _read(self) -> None:
        if self.wants:
            self._ask("get", (COUNTER,), partial(self._seen, self.wrote_last))

    def _seen(self, wrote: int, answer: Any) -> None:
        assert isinstance(answer, QueryResponse), answer
        value = 0 if answer.value is None else decode_value(answer.value[1])
        assert isinstance(value, int)
        assert value >= self.read_last, f"read {value} after {self.read_last}"
        assert value >= wrote, f"read {value} after it wrote {wrote}"
        self.read_last = value
        self.later(self._read)

    def _ask(self, query: str, arguments: tuple[Any, ...], done: Any, *, linearizable: bool = False) -> None:
        self._call(Query(query, arguments, done, linearizable=linearizable, min_index=self.remote.seen.value))

    # A watch without gaps.

    def _watch(self, place: Any) -> None:
        self.remote.subscriptions.watch(COUNTER, place, _Watcher(self))

    def on_changes(self, changes: list[KeyChange]) -> None:
        for change in changes:
            assert change.record is not None, "the counter is never deleted"
            value = decode_value(change.record.value)
            assert isinstance(value, int)
            assert not self.watched or value == self.watched[-1] + 1, f"notified of {value} after {self.watched[-1]}"
            self.watched.append(value)


class _Watcher:
    """A watcher that requires every change, without conflation."""

    wanted = True

    def __init__(self, client: SimClient) -> None:
        self._client = client

    def begin(self, changes: list[KeyChange], revision: int | None) -> None:
        self._client.watched.clear()
        self._client.on_changes(changes)

    def changed(self, changes: list[KeyChange], revision: int | None) -> None:
        self._client.on_changes(changes)

    def jumped(self, changes: list[KeyChange], revision: int) -> bool:
        return False

    def end(self, error: coord.CoordError) -> None:
        if isinstance(error, coord.Compacted):
            self._client.restarts += 1
            self._client.later(lambda: self._client._watch(BEGINNING))


def settled(client: SimClient) -> bool:
    """Return whether the client has no request in flight."""
    request = client.request
    return not client.busy and len(client.remote.numbering) == 0 and (request is None or request.state in (OVER, HELD))
