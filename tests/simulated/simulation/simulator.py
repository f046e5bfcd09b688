"""Simulates a whole group in one process and in virtual time: a chaos phase, then a recovery phase.

A run depends only on its seed, so a failure can be replayed and traced.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from coord._consensus.machine import commands, key_index
from coord._consensus.raft.batch import Batch
from coord._consensus.raft.core import Core
from coord._consensus.raft.membership import Membership, membership_of
from coord._consensus.raft.messages import Command, InstallSnapshot, RoleChange, Unknown
from coord._consensus.raft.roles import LEADER
from coord._consensus.wire.frame import group_hash, same_cluster
from coord._consensus.wire.peer_messages import AnyMessage, KeepaliveResponse
from coord.errors import ClosedError, ConfigurationError, CoordError, IdentityError, StorageError
from coord.testing.disk import SimDisk
from coord.testing.hardware import StartArguments, address_of
from coord.testing.network import Link
from coord.testing.process import SimProcess, Watcher
from coord.testing.random_streams import stream
from coord.testing.simulation import Simulation
from simulated.simulation.atlas import Atlas
from simulated.simulation.clients import Clients
from simulated.simulation.faults import Faults
from simulated.simulation.knobs import Knobs, draw
from simulated.simulation.leases import Leases
from simulated.simulation.lock_clients import LockClients
from simulated.simulation.lock_rules import LockRules
from simulated.simulation.membership_operator import Operator
from simulated.simulation.older_leaders import OlderLeaders
from simulated.simulation.promises import Promises
from simulated.simulation.register_clients import RegisterClients
from simulated.simulation.replies import Replies
from simulated.simulation.rules import Rules
from simulated.simulation.steady_load import SteadyLoad
from simulated.simulation.truth import Truth
from support.describe import describe_core, describe_log, describe_progress

#: How long a group may take to recover, as a multiple of the longest election timeout.
RECOVERY_TIMEOUTS = 10
#: With at least this limit on uncommitted bytes, a leader never runs out of room.
_ROOMY = 1 << 20
#: A leader without a quorum must step down within this multiple of the longest election timeout, by its own clock.
_STEP_DOWN_TIMEOUTS = 1.5
_LOOK_EVERY = 0.1
#: A simulation with more events than this is in an endless loop.
_EVENTS_MAX = 300_000


#: The kind of a fault, and its number among the faults of that kind.
FaultId = tuple[str, int]


class Stuck(AssertionError):
    """The group did not recover after all faults were healed."""


class _Checkers(Watcher):
    """Forwards the members' events to the checkers."""

    def __init__(self, sim: GroupSimulation) -> None:
        self._sim = sim

    def started(self, process: SimProcess) -> None:
        self._sim.know(process)
        self._sim.rules.started(process)
        self._sim.leases.started(process)

    def before_step(self, process: SimProcess, sender: str, message: AnyMessage) -> None:
        if type(message) is Unknown:
            self._sim.refused(process)
        self._sim.rules.before_step(process, sender, message)

    def after_step(self, process: SimProcess, sender: str, message: AnyMessage) -> None:
        self._sim.rules.after_step(process, sender, message)

    def after_disk(self, process: SimProcess) -> None:
        self._sim.rules.after_input(process)

    def before_command(self, process: SimProcess, command: Command) -> None:
        self._sim.rules.before_command(process, command)
        if type(command) is RoleChange and command.role == LEADER:
            self._sim.faults.new_leader(process)

    def sending(self, process: SimProcess, to: str, message: AnyMessage) -> None:
        if isinstance(message, KeepaliveResponse):
            self._sim.rules.acknowledges(process, message)
            self._sim.acknowledgement_leaves = True
        self._sim.promises.sending(process, to, message)
        self._sim.rules.members.sending(process, message)

    def applied(self, process: SimProcess, batch: Batch) -> None:
        self._sim.rules.applied(process, batch)

    def installed(self, process: SimProcess, command: InstallSnapshot) -> None:
        self._sim.installed[process.name] = command.meta.index
        self._sim.rules.installed(process, command)

    def settling(self, process: SimProcess, sequence: int, reply: Any) -> None:
        self._sim.replies.settling(process, sequence, reply)

    def after_iteration(self, process: SimProcess) -> None:
        if process.failure is None:
            self._sim.rules.after_iteration(process)
            self._sim.leases.after_iteration(process)
            self._sim.truth.check_age(process)


class GroupSimulation(Simulation):
    def __init__(
        self,
        seed: int,
        knobs: Knobs | None = None,
        trace: Callable[[str], None] | None = None,
        *,
        kept: frozenset[FaultId] | None = None,
    ) -> None:
        """`kept`: the faults to inject, or None for all."""
        #: The faults that were injected, in order.
        self.injected: list[FaultId] = []
        self.kept = kept
        self.knobs = knobs if knobs is not None else draw(seed)
        names = "abcde"[: self.knobs.members]
        if not self.knobs.rates:
            self.knobs.rates = (1.0,) * len(names)
        super().__init__(
            seed,
            names,
            {name: self.knobs.options_of(position) for position, name in enumerate(names)},
            conditions=self.knobs.conditions,
            hardware=self.knobs.hardware,
            rates=dict(zip(names, self.knobs.rates, strict=True)),
            notice=self.knobs.notice,
            watcher=_Checkers(self),
            trace=trace,
        )
        self.calm = False
        self.events_max = _EVENTS_MAX
        #: More events than this within one `_LOOK_EVERY` count as a busy loop.
        self.step_events_max = _EVENTS_MAX
        #: The latest place of each member name. A place is a simulated machine, with an address and a disk.
        self.current_places = {name: name for name in self.names}
        #: See `refused`.
        self.outsiders: set[SimProcess] = set()
        self.initial_members = self.names
        #: The incarnation of the disk at each place, once a process has read it, and each incarnation's place and
        #: member.
        self.incarnations: dict[str, int] = {}
        self._places: dict[int, str] = {}
        self._members: dict[int, str] = {}
        #: The original start arguments of places whose arguments have since changed.
        self.first_starts: dict[str, StartArguments] = {}
        #: When the process on each disk ended, if none runs on it.
        self._ended_at: dict[int, float] = {}
        self._gone_disks: dict[int, tuple[SimDisk, str]] = {}
        for name in self.names:
            self.starts[name] = StartArguments(self.addresses, expect=self.knobs.expect)
        self.atlas = Atlas(self, self.knobs.stay_dead)
        self.truth = Truth(self)
        self.older_leaders = OlderLeaders(self)
        self.replies = Replies(self, self.truth)
        self.rules = Rules(self, self.truth)
        self.promises = Promises(self, self.truth)
        self.lock_rules = LockRules(self, self.truth)
        self.leases = Leases(self, self.truth)
        self.clients = Clients(self)
        self.lock_clients = LockClients(self)
        #: Places where no process is restarted.
        self.stay_dead: set[str] = set()
        #: The subset of `stay_dead` that the group still counts as members.
        self.permanently_dead: set[str] = set()
        #: The index of the newest snapshot that each member has installed from a peer.
        self.installed: dict[str, int] = {}
        #: Members whose disk was made to fail since their start.
        self.failing: set[str] = set()
        #: When the clock of each member last jumped.
        self.jumped_at: dict[str, float] = {}
        #: Whether the next frame acknowledges a renewal.
        self.acknowledgement_leaves = False
        if self.knobs.acknowledgements_late:
            self._acknowledgements = stream(seed, "acknowledgements")
            self._send_at_once, self.network.send = self.network.send, self._send_perhaps_later
        #: Since when each leader has been unable to reach a quorum.
        self._cut_off_since: dict[str, float] = {}
        self._starting = stream(seed, "starting")
        self.faults = Faults(self)
        self.operator = Operator(self)
        #: By when the group must have recovered.
        self._recovered_by = float("inf")
        for name in self.names:
            self.revive(name)
        self.clients.begin()
        self.lock_clients.begin()
        self.register_clients = RegisterClients(self)
        self.steady_load = SteadyLoad(self)

    # -----------------------------------------------------------------------------------------------------------------
    # The two phases.

    def run(self) -> None:
        """Chaos, then recovery. Raises Violation or Stuck."""
        # With blocks this small, a dozen keys reach code that otherwise needs a hundred.
        with patch.multiple(key_index, _BLOCK_MAX=4, _BLOCK_FILLED=3, _BLOCK_MIN=2), self.older_leaders.patched():
            self._run()

    def _run(self) -> None:
        while self.timeline.now < self.knobs.chaos:
            self._advance(min(self.timeline.now + _LOOK_EVERY, self.knobs.chaos))
        self._begin_recovery()
        self.allow_time()
        while unfinished := self.steady_load.stalled() or self._unfinished() or self.register_clients.unfinished():
            if self.timeline.now > self._recovered_by:
                raise Stuck(f"at {self.timeline.now:.4f}: " + "; ".join(unfinished) + self._describe_all())
            self._advance(self.timeline.now + _LOOK_EVERY)
            self.operator.look()
        self._check_end()
        self.register_clients.check()

    def allow_time(self) -> None:
        """Set the recovery deadline, counted from now, according to the remaining work."""
        longest = self.options[self.names[0]].election_timeout[1]
        recovery = RECOVERY_TIMEOUTS * longest / min(self.knobs.rates) + self.network.slowest
        self._recovered_by = self.timeline.now + recovery + 1.5 * self._work_left() + self._locks_left()

    def _work_left(self) -> float:
        """Return the seconds that a healthy group needs for the pending work, at one entry at a time."""
        knobs, processes = self.knobs, self.processes.values()
        uncommitted = sum(p.replica.core.log.last_index - p.replica.core.commit for p in processes)
        alive = self.alive()
        behind = len(alive) * self.truth.committed - sum(p.replica.machine.applied_index for p in alive)
        waiting = sum(p.replica.unanswered for p in processes)
        # A proposal that the leader has no room for is retried after a delay. With tight limits, that affects all.
        again: float = 4 * knobs.options.get("heartbeat", 0.15) / min(knobs.rates)
        tight: bool = knobs.options.get("max_uncommitted_bytes", _ROOMY) < _ROOMY
        retries = again * (waiting + self.lock_clients.entries_to_come()) * tight
        return self.commit_time * (uncommitted + behind + waiting) + retries

    @property
    def commit_time(self) -> float:
        """An upper estimate of the seconds that a healthy group takes to commit one entry."""
        hardware = self.knobs.hardware
        iteration = hardware.iteration_delay + hardware.timer_delay
        return 2 * (2 * hardware.sync_time + 3 * self.knobs.conditions.delay + iteration) + 0.02

    def _locks_left(self) -> float:
        """Return how long the holds of dead members can block others: the session TTL plus the lock-delay."""
        knobs, ttl = self.knobs, self.options[self.names[0]].session_ttl
        return (ttl + knobs.lock_delay + 1.0) / min(knobs.rates) if knobs.lock_clients else 0.0

    def _advance(self, until: float) -> None:
        if not self.timeline.run(until, min(self.events_max, self.timeline.count + self.step_events_max)):
            raise Stuck(
                f"{self.timeline.count} events by {self.timeline.now:.4f}: "
                f"the event limit is reached{self._describe_all()}"
            )
        self._check_quorum()

    def _begin_recovery(self) -> None:
        self.calm = self.network.calm = True
        self.trace_event("recovery", "")
        self.heal()
        self._choose_dead_members()
        # A disk that has already failed may not have stopped its member yet.
        self.failing = {process.name for process in self.alive() if process.storage.failure is not None}
        for name in self.names:
            self.unstall(name)
            self.disks[name].capacity = None
            self.disks[name].clear_failures()
            process = self.live_process(name)
            if process is not None:
                process.crash_countdown = -1
                self.resume(name)
            if name in self.stay_dead:
                self.kill(name)
            else:
                self.revive(name)
        self.operator.begin_recovery()
        self.clients.begin_recovery()
        self.lock_clients.begin_recovery()

    def _choose_dead_members(self) -> None:
        """Choose members that stay dead permanently, such that the rest keeps a quorum."""
        rng = stream(self.seed, "survivors")
        whole = [name for name in self.names if name in self.current_places.values() and not self.atlas.harm(name)]
        self.atlas.reserve = 0
        for name in rng.sample(whole, len(whole)):
            if self.knobs.stay_dead <= len(self.permanently_dead):
                return
            if name not in self.stay_dead and self.atlas.may_harm(name):
                self.stay_dead.add(name)
                self.permanently_dead.add(name)

    def is_healthy(self, process: SimProcess) -> bool:
        """Return whether `process` is expected to serve, because it is in the committed membership."""
        newest = self.truth.configs.newest
        membership = newest[1] if newest is not None else membership_of(self.addresses)
        if not self.truth.configs.is_member(process, membership):
            return False
        # If the member's disk is not recorded yet, the process at its current place counts.
        known = membership.members[process.member].incarnation
        return bool(known) or self.current_places.get(process.member) == process.name

    def healthy(self) -> list[SimProcess]:
        """Return the processes that are expected to serve."""
        return [process for process in self.alive() if self.is_healthy(process)]

    def _unfinished(self) -> list[str]:
        """Describe what still has to happen before the group has recovered."""
        missing = []
        healthy = self.healthy()
        for process in self.alive():
            if process not in healthy:
                # Clients of a process that is not a member have no guarantees.
                self._abandon(process)
        if not any(process.replica.core.is_established_leader for process in healthy):
            missing.append("nobody leads")
        for process in healthy:
            replica = process.replica
            if replica.unanswered:
                missing.append(f"{process.name} waits for {replica.unanswered} proposals")
            if len(replica.reads):
                missing.append(f"{process.name} waits for {len(replica.reads)} reads")
            if replica.machine.applied_index != self.truth.committed:
                missing.append(f"{process.name} has applied {replica.machine.applied_index} of {self.truth.committed}")
            missing += self.leases.unfinished(process)
        if not missing:
            missing += [*self.clients.unfinished(), *self.lock_clients.unfinished(), *self.lock_rules.unfinished()]
            missing += [left for process in healthy for left in self.leases.left_behind(process)]
        return [*missing, *self.operator.unfinished()]

    def _abandon(self, process: SimProcess) -> None:
        self.clients.died(process)
        self.lock_clients.died(process)

    def _check_end(self) -> None:
        self.replies.check_end()
        self.clients.check_end()
        self.leases.check_end()
        for process in self.healthy():
            found = process.replica.machine.state_hash
            self.truth.require(found == self.truth.machine.state_hash, "I7: its final state diverged", process)

    def _check_quorum(self) -> None:
        """Check that a leader that cannot reach a majority steps down in time (check-quorum, pitfall 8)."""
        now, timeout = self.timeline.now, _STEP_DOWN_TIMEOUTS * self.options[self.names[0]].election_timeout[1]
        for process in self.alive():
            name = process.name
            if process.replica.core.role != LEADER:
                self._cut_off_since.pop(name, None)
                continue
            reached = {
                self.incarnations.get(other, 0) for other in self.names if self.network.is_connected(name, other)
            }
            membership = self.truth.configs.of(process)[1]
            cut_off = not self.truth.configs.is_quorum(membership, reached)
            if process.replica.core.role != LEADER or not cut_off or process.paused_until > now:
                self._cut_off_since.pop(name, None)
                continue
            since = self._cut_off_since.setdefault(name, now)
            if (now - since) * min(self.knobs.rates) > timeout + self.network.slowest + self.hardware.timer_delay:
                self.truth.require(False, "stays leader for too long without a quorum", process)

    # -----------------------------------------------------------------------------------------------------------------
    # Member processes and disks.

    def know(self, process: SimProcess) -> None:
        """Record which disk a newly started process uses."""
        incarnation = process.replica.identity.incarnation
        self.incarnations[process.name] = incarnation
        self._ended_at.pop(incarnation, None)
        self._places[incarnation], self._members[incarnation] = process.name, process.member

    def silence(self, incarnation: int) -> float:
        """Return how long no process has run on that disk, or 0 if one is running."""
        return self.timeline.now - self._ended_at.get(incarnation, self.timeline.now)

    def member_of(self, incarnation: int) -> str:
        """Return the name of the disk's member, or "" for an unknown disk."""
        return self._members.get(incarnation, "")

    def disks_of(self, name: str) -> list[int]:
        """Return the incarnations of all disks that the member ever had."""
        return [incarnation for incarnation, member in self._members.items() if member == name]

    def place_of(self, incarnation: int) -> str | None:
        """Return the place of that disk, or None if it no longer exists."""
        place = self._places.get(incarnation)
        return place if place is not None and self.incarnations.get(place) == incarnation else None

    def holds(self, incarnation: int, index: int, term: int) -> bool:
        """Return whether the disk holds the entry, or held it when it was lost. Always true for a damaged disk."""
        place = self.place_of(incarnation)
        if place is not None:
            return bool(self.atlas.harm(place)) or self.disks[place].view.holds(index, term)
        disk, harm = self._gone_disks.get(incarnation, (None, ""))
        return bool(harm) or (disk is not None and disk.view.holds(index, term))

    def leader_of(self, term: int) -> SimProcess | None:
        """The process that leads that term now."""
        place = self.place_of(self.truth.leaders.get(term, 0))
        process = self.live_process(place) if place is not None else None
        if process is None or process.replica.core.role != LEADER or process.replica.core.term != term:
            return None
        return process

    def started_with(self, process: SimProcess) -> Membership:
        """Return the membership that `process` uses while its log is empty."""
        start, identity = process.start, process.replica.identity
        peers = dict(start.peers)
        if start.join or identity.group_number or process in self.outsiders:
            peers.pop(process.member, None)
        return membership_of(peers)

    def all_know(self, name: str) -> bool:
        """Return whether every other voter has durably recorded the incarnation of the disk at that place.

        Until then, the group cannot distinguish a wiped member from a new one.
        """
        newest, member = self.truth.configs.newest, self.members[name]
        if newest is None or any(self._may_bootstrap(place) for place in self.members if place != name):
            return False
        for other, record in newest[1].members.items():
            if other == member or not record.voter:
                continue
            place = self.place_of(record.incarnation)
            process = self.processes.get(place) if place is not None else None
            if process is None:
                return False
            core = process.replica.core
            sure = [
                each for at, each in self.truth.configs.in_log(process) if at <= min(core.log.persisted, core.commit)
            ]
            known = sure[-1].members.get(member) if sure else None
            if known is not None and not known.incarnation:
                return False
        return True

    def refused(self, process: SimProcess) -> None:
        """Record that an existing group has rejected a process with an empty log.

        It must not bootstrap another group.
        """
        replica, by = process.replica, process.current_sender
        ours = by is not None and (same_cluster(by, replica.identity) or by.fingerprint == group_hash(self.group))
        told = by is not None and by.group_number and ours
        if told and not replica.core.log.last_index:
            self.outsiders.add(process)

    def _may_bootstrap(self, place: str) -> bool:
        """Return whether the process at `place` has yet to meet the group.

        It could bootstrap another with a wiped member.
        """
        process = self.processes.get(place)
        if process is None:
            return False
        core = process.replica.core
        return core.log.last_index == 0 and process.member in core.membership.members and place not in self.stay_dead

    def process(self, name: str) -> SimProcess:
        """The newest process of that name, dead or alive."""
        return self.processes[name]

    def revive(self, name: str) -> None:
        """Start the member unless it is running or must stay dead.

        A disk with undetectable corruption never restarts.
        """
        if self.live_process(name) is not None or name in self.stay_dead or self.disks[name].has_hidden_corruption:
            return
        crash_countdown = -1
        if not self.calm and self._starting.random() < self.knobs.crash_at_start:
            crash_countdown = self._starting.randrange(40)
        harm = self.atlas.harm(name)
        self._change_peers(name)
        error = self.start(name, crash_countdown=crash_countdown)
        if error is None:
            self._check_recovery(name, harm)
        elif harm:
            self._out(name, f"refuses to start on a harmed disk: {error}")
        elif isinstance(error, StorageError | ConfigurationError) and self._disk_fails(name):
            self.truth.note("could not start on a failing disk")
            self.timeline.after(self._starting.uniform(0.1, 1), self.revive, name)
        else:
            self.truth.fail(f"{name} cannot start: {error!r}")

    def _change_peers(self, name: str) -> None:
        """Sometimes restart a member of an existing group with different `peers`.

        These override the addresses in the log, so outdated addresses, and those about to change, are omitted.
        """
        chance, process = self._starting.random(), self.processes.get(name)
        newest = self.truth.configs.newest
        if process is None or newest is None or not process._directory.group_number:
            return
        if self.place_of(process.replica.identity.incarnation) != name:
            return
        peers = dict(self.first_starts.setdefault(name, self.starts[name]).peers)
        if chance < self.knobs.odd_peers:
            members = newest[1].members.items()
            peers = {each: record.address for each, record in members if self._starting.random() < 0.7}
        believed = newest[1].members.get(self.members[name])
        if believed is not None and believed.address != address_of(name):
            # The group took this disk for a member that was added elsewhere. No peer can find it here, so it needs
            # their addresses.
            peers = {each: record.address for each, record in newest[1].members.items()}
        for _, membership in [newest, *self.truth.configs.in_log(process)]:
            for each, record in membership.members.items():
                if peers.get(each) != record.address:
                    peers.pop(each, None)
        peers = {each: address for each, address in peers.items() if not self.operator.moves(each, address)}
        self.starts[name] = replace(self.starts[name], peers={**peers, self.members[name]: address_of(name)})

    def _disk_fails(self, name: str) -> bool:
        return name in self.failing or self.disks[name].capacity is not None

    def start(self, name: str, *, crash_countdown: int = -1) -> CoordError | None:
        error = super().start(name, crash_countdown=crash_countdown)
        if error is None and self.live_process(name) is None:
            self.truth.note("crashed while starting")
            self._later(name)
        return error

    def _check_recovery(self, name: str, harm: str) -> None:
        """Check that the member recovered everything that was durable.

        Only a damaged disk may be reported as damaged.
        """
        process = self.live_process(name)
        if process is None:
            return
        recovered = process.storage.recovered
        assert recovered is not None
        for note in recovered.notes:
            self.truth.note("torn tail cut" if "torn" in note else "snapshot set aside")
        if recovered.damage:
            self.truth.require(bool(harm), f"reports damage on an intact disk: {recovered.damage}", process)
            self.truth.note("damage found")
            return
        problem = self.disks[name].compare(recovered)
        if problem:
            self.truth.require(False, f"lost durable data ({harm or 'unharmed'}): {problem}", process)

    def _out(self, name: str, why: str) -> None:
        self.trace_event(name, why)
        self.truth.note("out for good")
        self.stay_dead.add(name)

    def process_ended(self, process: SimProcess, *, power: bool) -> None:
        super().process_ended(process, power=power)
        name = process.name
        self._ended_at[process.replica.identity.incarnation] = self.timeline.now
        self.clients.died(process)
        self.leases.died(process)
        self.lock_clients.died(process)
        self.failing.discard(name)
        if self.disks[name].has_hidden_corruption:
            # No member could detect the corruption, so the machine must be replaced.
            self._out(name, "its disk lies, and no later record says so")
        elif not self.calm or name not in self.stay_dead:
            self._later(name)

    def _later(self, name: str) -> None:
        self.timeline.after(self._crash_rng.uniform(0.05, 3) if not self.calm else 0.1, self.revive, name)

    def stopped(self, process: SimProcess) -> None:
        failure, name = process.failure, process.name
        if process.leaving_until is not None and isinstance(failure, ClosedError):
            self.truth.note("stopped by its user")
            super().stopped(process)
            return
        if isinstance(failure, IdentityError) and process.replica.core.removed:
            self.operator.removed(process)
            super().stopped(process)
            return
        harm, failing = self.atlas.harm(name), self._disk_fails(name)
        expected = isinstance(failure, StorageError) and (harm or failing)
        self.truth.require(bool(expected), f"has stopped itself: {failure!r}", process)
        self.truth.note("stopped by its disk")
        if harm and not failing:
            self.stay_dead.add(name)
            self.truth.note("out for good")
        super().stopped(process)

    def schedule_crash(self, name: str, crash_countdown: int, down: float) -> None:
        """Crash the member after `crash_countdown` more commands and file operations. Restart it in `down` seconds."""
        process = self.live_process(name)
        if self.calm or process is None:
            return
        self.trace_event(name, f"will crash after {crash_countdown} more steps, for {down:.2f} seconds")
        if crash_countdown:
            process.crash_countdown = crash_countdown
        else:
            self.kill(name)
        self.timeline.after(down, self.revive, name)

    def replace_disk(self, name: str) -> None:
        """Replace the disk at that place with an empty one."""
        incarnation = self.incarnations.pop(name, 0)
        if incarnation:
            self._gone_disks[incarnation] = self.disks[name], self.atlas.harm(name)
        self.disks[name] = SimDisk()
        self.atlas.new_disk(name)
        first = self.first_starts.get(name, self.starts[name])
        # An operator who knows that the group exists would not let a single empty disk bootstrap another.
        alone = len(first.peers) == 1 and self.truth.configs.newest is not None
        self.starts[name] = replace(first, join=first.join or alone)

    def transfer(self, process: SimProcess, to: str | None) -> bool:
        """Start a leadership transfer, and return whether it started."""
        if process.paused_until > self.timeline.now:
            return False
        process.replica.now = process.local()
        problem = process.replica.transfer(to)
        self.trace_event(process.name, f"is to hand over to {to or 'anybody'}: {problem or 'begun'}")
        if not problem:
            self.truth.note("transfer begun")
        self.schedule_iteration(process, self.timeline.now)
        return not problem

    def jump(self, name: str, seconds: float) -> None:
        self.jumped_at[name] = self.timeline.now
        super().jump(name, seconds)

    def _send_perhaps_later(self, source: str, target: str, frame: bytes) -> None:
        """Send a frame, but sometimes delay a renewal's acknowledgement, possibly for longer than a lease lasts."""
        leaves, self.acknowledgement_leaves = self.acknowledgement_leaves, False
        chance, part = self._acknowledgements.random(), self._acknowledgements.random()
        if leaves and not self.calm and chance < self.knobs.acknowledgements_late:
            seconds = 1.5 * part * self.options[source].session_ttl
            self.timeline.after(seconds, self._send_at_once, source, target, frame)
        else:
            self._send_at_once(source, target, frame)

    def cut(self, links: Iterable[Link]) -> None:
        if not self.calm:
            super().cut(links)

    def reset(self, links: list[Link]) -> None:
        if not self.calm:
            self.trace_event("reset", ", ".join(f"{source} to {target}" for source, target in links))
            self.network.reset(links)

    def heal(self) -> None:
        if not self.network.is_intact:
            super().heal()
            # Frames that were held back may complete old round trips.
            self._cut_off_since.clear()

    def write(self, process: SimProcess, count: int) -> None:
        """Propose plain writes, and ignore their replies."""
        for _ in range(count):
            self.writes += 1
            key = f"w{self.writes % 3}"
            process.propose(commands.put, (key, b"%d" % self.writes), lambda reply: None)

    writes = 0

    # -----------------------------------------------------------------------------------------------------------------
    # Failure reports.

    def describe(self, process: SimProcess) -> str:
        core: Core = process.replica.core
        lines = [describe_core(core), f"log {describe_log(core.log)}"]
        if core.role == LEADER:
            lines += [f"{name}: {describe_progress(progress)}" for name, progress in core.leading.progress.items()]
        if core.pull is not None:
            lines.append(f"pulls {core.pull.meta.index}, {core.pull.held} bytes of {core.pull.meta.size}")
        harm = self.atlas.harm(process.name)
        if harm:
            lines.append(f"disk: {harm}")
        return "\n    ".join(lines)

    def _describe_all(self) -> str:
        return "".join(f"\n  {'dead: ' * process.dead}{self.describe(process)}" for process in self.processes.values())
