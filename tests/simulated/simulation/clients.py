"""Simulated clients of the config map. Their histories are checked at the end of the run.

Each client has one operation in flight, on a live member. A write with an unknown outcome stays open in the history,
and the client continues under a new name.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from coord._client.proposals import EXPIRED, WITHDRAWN, Proposal
from coord._client.watches import Watch
from coord._consensus.machine import commands
from coord._consensus.machine.records import PUT, KeyChange
from coord._consensus.raft.roles import LEADER
from coord._features.calls.local_view import begin_watch
from coord.errors import Compacted, CoordError, OutcomeUnknown, QuotaExceeded
from coord.testing.process import SimProcess
from coord.testing.random_streams import stream
from simulated.simulation.history import ClientOperation, Histories
from simulated.simulation.knobs import NEVER
from simulated.simulation.rules import FlooredRead

if TYPE_CHECKING:
    from simulated.simulation.simulator import GroupSimulation

_OK, _CONFLICT = 0, 4
_NANOSECONDS = 1_000_000_000


class Clients:
    def __init__(self, sim: GroupSimulation) -> None:
        self._sim = sim
        self.histories = Histories(sim)
        self._clients = [Client(sim, self.histories, number) for number in range(sim.knobs.clients)]
        self._bursts = stream(sim.seed, "bursts")

    def begin(self) -> None:
        for client in self._clients:
            client.rest()
        if self._sim.knobs.burst_every < NEVER:
            self._burst_later()

    def _burst_later(self) -> None:
        self._sim.timeline.after(self._bursts.expovariate(1 / self._sim.knobs.burst_every), self._burst)

    def _burst(self) -> None:
        sim, name = self._sim, self._bursts.choice(self._sim.names)
        if sim.calm:
            return
        process = sim.live_process(name)
        if process is not None and process.replica.unanswered < 2 * sim.knobs.burst:
            sim.write(process, sim.knobs.burst)
        self._burst_later()

    def died(self, process: SimProcess) -> None:
        for client in self._clients:
            client.process_died(process)

    def begin_recovery(self) -> None:
        """Start one more write and one more read on every healthy member."""
        for process in self._sim.healthy():
            client = Client(self._sim, self.histories, len(self._clients))
            self._clients.append(client)
            client.final_requests(process)

    def unfinished(self) -> list[str]:
        return [f"{client.name} waits for {client.call}" for client in self._clients if client.call is not None]

    def check_end(self) -> None:
        for client in self._clients:
            client.look(final=True)
        self.histories.check_end()


class Client:
    def __init__(self, sim: GroupSimulation, histories: Histories, number: int) -> None:
        self._sim = sim
        self._histories = histories
        self._rng = stream(sim.seed, "client", number)
        self._number = number
        self._names = 0
        self._values = 0
        self.name = f"c{number}"
        self.call: ClientOperation | None = None
        self._process: SimProcess | None = None
        self._proposal: Proposal | None = None
        self._read: FlooredRead | None = None
        #: Revisions last seen, for compare-and-set.
        self._seen: dict[str, int] = {}
        self._last: list[Callable[[], None]] = []
        self._watch: WatchedChanges | None = None

    # -----------------------------------------------------------------------------------------------------------------
    # The request loop.

    def rest(self) -> None:
        if self._last:
            self._sim.timeline.after(0.01, self._last.pop(0))
        elif not self._sim.calm:
            self._sim.timeline.after(self._rng.expovariate(1 / self._sim.knobs.think), self._want)

    def final_requests(self, process: SimProcess) -> None:
        self._last = [
            lambda: None if process.dead else self._put(process, "k0"),
            lambda: None if process.dead else self._linearizable(process, "k0"),
        ]
        self.rest()

    def _want(self) -> None:
        sim, rng, knobs = self._sim, self._rng, self._sim.knobs
        if sim.calm or self.call is not None:
            return
        process = self._somebody()
        key = f"k{rng.randrange(knobs.keys)}"
        weights = (knobs.writes, knobs.reads, knobs.local_reads)
        kind = rng.choices(("write", "read", "local"), weights)[0]
        if process is None:
            self.rest()
        elif kind == "local":
            self._look_locally(process, key)
            self.rest()
        elif kind == "read":
            self._linearizable(process, key)
        else:
            makers = (self._put, self._put, self._compare_and_set, self._delete, self._ephemeral, self._transaction)
            rng.choice(makers if knobs.transactions else makers[:-1])(process, key)
        self.look()

    def _somebody(self) -> SimProcess | None:
        """Choose a process: usually the previous one, and sometimes one that considers itself the leader."""
        sim, rng = self._sim, self._rng
        leaders = [process for process in sim.alive() if process.replica.core.role == LEADER]
        stays, asks_leader, other = rng.random() < 0.7, rng.random() < 0.4, rng.choice(sim.names)
        process = self._process
        if process is None or process.dead or not stays:
            process = rng.choice(leaders) if leaders and asks_leader else sim.live_process(other)
        # A paused process makes no requests. They would appear to have started long before they were sent.
        if process is None or process.paused_until > sim.timeline.now or process.failure is not None:
            return None
        if process is not self._process:
            self._process = process
        return process

    # -----------------------------------------------------------------------------------------------------------------
    # Writes.

    def _value(self) -> bytes:
        self._values += 1
        return f"{self._number}.{self._values}".encode().ljust(self._sim.knobs.value_bytes, b".")

    def _put(self, process: SimProcess, key: str) -> None:
        value = self._value()
        self._write(process, ClientOperation("put", {key: value}), commands.put, (key, value))

    def _compare_and_set(self, process: SimProcess, key: str) -> None:
        value, expected = self._value(), self._seen.get(key, 0)
        call = ClientOperation("put", {key: value}, required={key: expected})
        self._write(process, call, commands.put, (key, value, False, 0, expected))

    def _delete(self, process: SimProcess, key: str) -> None:
        self._write(process, ClientOperation("delete", {key: None}), commands.delete, (key,))

    def _transaction(self, process: SimProcess, key: str) -> None:
        other = f"k{self._rng.randrange(self._sim.knobs.keys)}"
        value, expected = self._value(), self._seen.get(other, 0)
        changes: dict[str, bytes | None] = {key: value}
        operations: list[Any] = [commands.put_operation(key, value)]
        if other != key:
            changes[other] = value if self._rng.random() < 0.7 else None
            operations.append(
                commands.put_operation(other, value) if changes[other] else commands.delete_operation(other)
            )
        required = {other: expected} if self._rng.random() < 0.6 else {}
        compares = [commands.compare_revision(name, revision) for name, revision in required.items()]
        self._write(
            process,
            ClientOperation("transaction", changes, required=required),
            commands.transaction,
            (compares, operations),
        )

    def _ephemeral(self, process: SimProcess, key: str) -> None:
        """Write an ephemeral or expiring key. Only the state model checks these keys."""
        ttl = int(self._rng.uniform(0.1, 3) * _NANOSECONDS) if self._rng.random() < 0.5 else 0
        call = ClientOperation("other", {})
        self._write(process, call, commands.put, (f"e{self._rng.randrange(3)}", self._value(), not ttl, ttl))

    def _write(
        self, process: SimProcess, call: ClientOperation, maker: Callable[..., bytes], arguments: tuple[Any, ...]
    ) -> None:
        self._begin(process, call)
        timeout = self._sim.knobs.client_timeout
        keeps_watch = self._rng.random() < 0.5
        expires_at = float("inf") if keeps_watch else process.local() + timeout
        try:
            proposal = process.propose(maker, arguments, lambda reply: self._written(call, reply), expires_at)
        except QuotaExceeded:
            proposal = None
        if proposal is None:
            self._end(call, "failed")
            return
        self._proposal = proposal
        if keeps_watch:
            self._sim.timeline.after(timeout, self._give_up, call, proposal, process)

    def _written(self, call: ClientOperation, reply: Any) -> None:
        if call is not self.call:
            return
        proposal, self._proposal = self._proposal, None
        assert proposal is not None
        if reply is WITHDRAWN:
            self._withdraw(proposal)
            self._end(call, "failed")
        elif reply is EXPIRED or isinstance(reply, OutcomeUnknown):
            self._doubt(proposal)
            self._end(call, "unknown")
        elif isinstance(reply, CoordError):
            # Any other error guarantees that the write had no effect and never will.
            self._withdraw(proposal)
            self._end(call, "failed")
        elif reply[0] == _OK:
            for key in call.changes:
                self._seen[key] = reply[1]
            self._end(call, "ok", revision=reply[1], changed=reply[2])
        elif reply[0] == _CONFLICT:
            _, key, current = reply
            self._seen[key] = 0 if current is None else current[1]
            self._end(call, "conflict", found=(key, None if current is None else (current[0], current[1])))
        else:
            self._end(call, "failed")

    def _withdraw(self, proposal: Proposal) -> None:
        self._sim.replies.withdrawn.add((proposal.session, proposal.sequence))
        self._sim.truth.note("withdrawn in time")

    def _doubt(self, proposal: Proposal) -> None:
        self._sim.replies.doubtful.add((proposal.session, proposal.sequence))

    def _give_up(self, call: ClientOperation, proposal: Proposal, process: SimProcess) -> None:
        """Stop waiting for a write, as `Loop.stop_waiting` does in the caller's thread."""
        if call is not self.call or process.dead:
            return
        if process.paused_until > self._sim.timeline.now:
            self._sim.timeline.at(process.paused_until, self._give_up, call, proposal, process)
            return
        unsent = proposal.withdraw()
        process.replica.numbering.end(proposal.sequence)
        if unsent:
            self._withdraw(proposal)
        else:
            self._doubt(proposal)
        self._proposal = None
        self._end(call, "failed" if unsent else "unknown")

    # -----------------------------------------------------------------------------------------------------------------
    # Reads.

    def _linearizable(self, process: SimProcess, key: str) -> None:
        call = ClientOperation("get", {key: None})
        self._begin(process, call)

        def done(answer: Any) -> None:
            if call is not self.call:
                return
            self._read = None
            if answer is not None:
                self._end(call, "failed")
                return
            self._sim.rules.answered(process, read)
            row = process.replica.machine.store.get(key)
            self._seen[key] = 0 if row is None else row.revision
            self._end(call, "ok", found=(key, None if row is None else (row.value, row.revision)))

        read = FlooredRead(done)
        read.floor, read.invoked = self._sim.truth.committed, self._sim.timeline.now
        self._read = read
        if process.local() < process.replica.reads_until and self._rng.random() < 0.5:
            # Like a caller's thread that finds the leader's lease valid, and reads without sending a request.
            self._sim.truth.note("read without a question, within a lease")
            done(None)
            return
        process.read(read)
        self._sim.timeline.after(self._sim.knobs.client_timeout, self._stop_reading, call, read)

    def _stop_reading(self, call: ClientOperation, read: FlooredRead) -> None:
        if call is self.call and not self._sim.calm:
            read.abandoned = True
            self._read = None
            self._end(call, "failed")

    def _look_locally(self, process: SimProcess, key: str) -> None:
        row = process.replica.machine.store.get(key)
        found = None if row is None else (row.value, row.revision)
        self._histories.local(self.name, process, key, found)
        self._seen[key] = 0 if row is None else row.revision

    # -----------------------------------------------------------------------------------------------------------------
    # Recording the start and the end of an operation.

    def _begin(self, process: SimProcess, call: ClientOperation) -> None:
        self.call = call
        self._process = process
        self._histories.begin(self.name, process, call)
        if self._sim.trace is not None:
            self._sim.trace_event(self.name, f"at {process.name}: {call}")

    def _end(self, call: ClientOperation, outcome: str, **result: Any) -> None:
        self.call = None
        if self._sim.trace is not None:
            self._sim.trace_event(self.name, f"{outcome} {result or ''}")
        self._histories.end(call, outcome, **result)
        if outcome == "unknown":
            self._names += 1
            self.name = f"c{self._number}'{self._names}"
        self.rest()

    def process_died(self, process: SimProcess) -> None:
        if self._watch is not None and self._watch.process is process:
            self._watch.process = None
        if self.call is None or self._process is not process:
            return
        proposal, self._proposal, self._read = self._proposal, None, None
        writes = self.call.kind != "get"
        # A process that is still alive may send the proposal later.
        sent = proposal is not None and (proposal.sent or not process.dead)
        if proposal is not None and sent:
            self._doubt(proposal)
        self._end(self.call, "unknown" if writes and sent else "failed")

    # -----------------------------------------------------------------------------------------------------------------
    # The watch.

    def look(self, *, final: bool = False) -> None:
        """Consume and check the watch's pending events."""
        if not self._sim.knobs.watches:
            return
        if self._watch is None:
            self._watch = WatchedChanges(self._sim, conflate=self._rng.random() < 0.3)
        process = self._process
        if process is None or process.dead or process.failure is not None:
            return
        if not final and process.paused_until > self._sim.timeline.now:
            return
        self._watch.look(process, self._rng)
        if final and self._sim.is_healthy(process):
            self._watch.check_end()


class WatchedChanges:
    """A watch on the prefix "k", whose events are checked against `Truth`.

    It resumes on another member if its member dies.
    """

    def __init__(self, sim: GroupSimulation, *, conflate: bool) -> None:
        self._sim = sim
        self._conflate = conflate
        self.process: SimProcess | None = None
        self._watch: Watch | None = None
        #: The result of applying the events delivered so far, as of `_revision`.
        self._map: dict[str, tuple[bytes, int]] = {}
        self._revision = 0
        #: The position in `truth.changes` of the first change that has not been delivered.
        self._next = 0
        #: Up to this revision, the watch may skip changes, because it delivers the initial state or a snapshot's diff.
        self._skip_to = 0

    def look(self, process: SimProcess, rng: Any) -> None:
        if self.process is not process:
            self._begin(process, resume=self._revision > 0 and rng.random() < 0.7)
        assert self._watch is not None
        try:
            while (change := self._watch.take()) is not None:
                self._told(change)
        except Compacted:
            self._sim.truth.note("watch ended by a snapshot")
            self._begin(process, resume=False)
            self.look(process, rng)

    def _begin(self, process: SimProcess, *, resume: bool) -> None:
        machine = process.replica.machine
        if machine.store.revision < self._revision and not resume:
            # A new watch on a lagging member starts in the past, which is allowed.
            self._sim.truth.note("watch begun in the past")
        watch = self._new(process)
        if resume:
            try:
                begin_watch(process.replica, watch, self._revision + 1, False)
            except Compacted:
                self._sim.truth.note("watch resumed too late")
                resume = False
            else:
                self._sim.truth.note("watch resumed")
        if not resume:
            watch = self._new(process)
            self._map, self._revision, self._next = {}, 0, 0
            begin_watch(process.replica, watch, None, True)
            # Existing keys are delivered as puts with their original revisions. Earlier deletes are not delivered.
            self._skip_to = machine.store.revision
        self.process, self._watch = process, watch

    def _new(self, process: SimProcess) -> Watch:
        return Watch(
            "k",
            conflate=self._conflate,
            timeout=None,
            decode=lambda change: change,
            notify=None,
            on_close=process.replica.watches.discard,
        )

    def _told(self, change: KeyChange) -> None:
        truth = self._sim.truth
        if change.revision < self._revision:
            truth.fail(f"W1: a watch goes back from {self._revision} to {change}")
        assert self.process is not None
        # A snapshot is delivered as a diff, which may be empty.
        self._skip_to = max(self._skip_to, self._sim.installed.get(self.process.name, 0))
        if change.resync:
            truth.note("watch across a snapshot")
        if change.resync or change.revision <= self._skip_to or self._conflate:
            self._is_true(change)
        else:
            self._is_next(change)
        self._revision = change.revision
        if change.kind == PUT:
            assert change.record is not None
            self._map[change.key] = change.record.value, change.record.revision
        else:
            self._map.pop(change.key, None)

    def _is_next(self, change: KeyChange) -> None:
        """Check that every revision is delivered exactly once, and in order."""
        changes, truth = self._sim.truth.changes, self._sim.truth
        after = max(self._revision, self._skip_to)
        while self._next < len(changes) and (
            changes[self._next].revision <= self._skip_to
            or changes[self._next].revision < self._revision
            or not changes[self._next].key.startswith("k")
        ):
            self._next += 1
        expected = changes[self._next] if self._next < len(changes) else None
        if expected is None or (expected.kind, expected.key, expected.record, expected.revision) != change[:4]:
            truth.fail(f"W1: after {after} a watch delivers {change}; the next change was {expected}")
        self._next += 1

    def _is_true(self, change: KeyChange) -> None:
        """Check that a put really happened. Deletes are not checked, because they may come from a snapshot's diff."""
        truth = self._sim.truth
        if change.kind == PUT:
            known = [made for made in truth.changes if made.revision == change.revision and made.key == change.key]
            if not known or known[0].record != change.record:
                truth.fail(f"W1: a watch delivers {change}, which was never committed")

    def check_end(self) -> None:
        """Check that the delivered events add up to the final state."""
        rows = self._sim.truth.machine.store.view()[1]
        expected = {key: (row[0], row[1]) for key, row in rows.items() if key.startswith("k")}
        if self._map != expected:
            self._sim.truth.fail(f"W1: a watch's events add up to {self._map}, but the final state is {expected}")
