"""Fault injection for the chaos phase. Each kind of fault has its own random stream.

Faults are numbered, and omitting one (`GroupSimulation.kept`) does not affect the others. Shrinking relies on this.
"""

from __future__ import annotations

import errno
import random
from collections.abc import Callable
from typing import TYPE_CHECKING

from coord._consensus.raft.roles import LEADER
from coord.testing.network import Link, between
from coord.testing.process import SimProcess
from coord.testing.random_streams import stream
from simulated.simulation.knobs import NEVER
from support.disk_faults import rot

if TYPE_CHECKING:
    from simulated.simulation.simulator import GroupSimulation

_DOWN_SECONDS = (0.05, 5.0)
_PAUSE_SECONDS = (0.1, 8.0)
_CUT_SECONDS = (0.3, 8.0)
_CLOG_SECONDS = (0.2, 4.0)
_FULL_SECONDS = (0.5, 4.0)
#: A fault that targets a new leader occurs within this many seconds of the election.
_SOON_SECONDS = 0.3
#: A scheduled crash happens after at most this many more commands and file operations.
_FUSE = 40
#: The file operations that can fail. An operation that is listed twice fails twice as often.
_FAILING = ("write", "sync", "sync", "create", "rename", "sync_directory", "unlink", "read")


class Faults:
    def __init__(self, sim: GroupSimulation) -> None:
        self._sim = sim
        #: How often each kind of fault was injected.
        self.struck: dict[str, int] = {}
        knobs = sim.knobs
        self._every(knobs.partition_every, "partition", self._partition)
        self._every(knobs.clog_every, "clog", self._clog)
        self._every(knobs.reset_every, "reset", self._reset)
        self._every(knobs.crash_every, "crash", self._crash)
        self._every(knobs.stop_every, "stop", self._stop)
        self._every(knobs.pause_every, "pause", self._pause)
        self._every(knobs.stall_every, "stall", self._stall)
        self._every(knobs.transfer_every, "transfer", self._transfer)
        self._every(knobs.jump_every, "jump", self._jump)
        self._every(knobs.disk_error_every, "disk error", self._disk_error)
        self._every(knobs.full_every, "full disk", self._full)
        self._every(knobs.rot_every, "rot", self._rot)
        self._every(knobs.misdirect_every, "misdirected write", self._misdirect)
        self._every(knobs.wipe_every, "wiped disk", self._wipe)
        if knobs.false_evidence:
            self._every(2.0, "evidence", self._false_evidence)
        self._soon, self._busy = stream(sim.seed, "new leader"), stream(sim.seed, "busy")

    def _every(self, mean: float, name: str, strike: Callable[[random.Random], None]) -> None:
        if mean < NEVER:
            rng = stream(self._sim.seed, "fault", name)
            self._sim.timeline.after(rng.expovariate(1 / mean), self._strike, rng, mean, name, strike, 0)

    def _strike(
        self, rng: random.Random, mean: float, name: str, strike: Callable[[random.Random], None], number: int
    ) -> None:
        if self._sim.calm:
            return
        if self.allowed(name, number):
            # Each fault has its own random stream, so that omitting one does not change the others.
            strike(stream(self._sim.seed, "blow", name, number))
        self._sim.timeline.after(rng.expovariate(1 / mean), self._strike, rng, mean, name, strike, number + 1)

    def allowed(self, name: str, number: int) -> bool:
        kept = self._sim.kept
        if kept is not None and (name, number) not in kept:
            return False
        self._sim.injected.append((name, number))
        self.struck[name] = self.struck.get(name, 0) + 1
        return True

    def _victim(self, rng: random.Random) -> str:
        """Choose the member that a fault hits. Prefer the leader, where faults matter most."""
        leads, anybody = rng.random() < 0.4, rng.choice(self._sim.names)
        leaders = [process.name for process in self._sim.alive() if process.replica.core.role == LEADER]
        return leaders[-1] if leads and leaders else anybody

    # -----------------------------------------------------------------------------------------------------------------
    # The network.

    def _partition(self, rng: random.Random) -> None:
        sim = self._sim
        names, victim = list(sim.names), self._victim(rng)
        if len(names) == 1:
            return
        rng.shuffle(names)
        links = self._shape(rng, names, victim)
        if rng.random() < 0.5:
            sim.heal()
        leader = sim.live_process(victim)
        if leader is not None and leader.replica.core.role == LEADER:
            # Leave entries in the partitioned leader's log that no other member has.
            sim.write(leader, rng.randrange(1, 4))
            if rng.random() < sim.knobs.false_evidence:
                for name in names:
                    sim.notify_gone(name, victim)
        sim.trace_event("cut", ", ".join(f"{source} to {target}" for source, target in links))
        sim.cut(links)
        sim.timeline.after(rng.uniform(*_CUT_SECONDS), sim.heal)

    def _shape(self, rng: random.Random, names: list[str], victim: str) -> list[Link]:
        shape, half = rng.randrange(8), rng.randrange(1, len(names))
        others = [name for name in names if name != victim]
        if shape == 0:
            # The victim is in a minority, possibly with other members.
            friends = others[: half % ((len(names) + 1) // 2)]
            return between([victim, *friends], [name for name in others if name not in friends])
        if shape == 1:
            return between(names[:half], names[half:])
        if shape == 2:
            # A one-way partition: the victim can only send, or only receive.
            return [(one, victim) for one in others] if half % 2 else [(victim, one) for one in others]
        if shape == 3:
            # The other members reach only the victim.
            return between(others, others)
        if shape == 4:
            return between([victim], others[:1])
        if shape == 5:
            # A chain: each reaches its neighbours only.
            return [(one, other) for at, one in enumerate(names) for to, other in enumerate(names) if abs(at - to) > 1]
        if shape == 6:
            # A ring of majorities: each reaches its neighbours, and the ends are neighbours too.
            apart = len(names) // 2 + 1
            return [
                (one, other)
                for at, one in enumerate(names)
                for to, other in enumerate(names)
                if apart > (at - to) % len(names) > 1 and at != to
            ]
        return [pair for pair in between(names, names) if rng.random() < 0.3]

    def _clog(self, rng: random.Random) -> None:
        """Hold back the frames on some or all of a member's links for a while, and then deliver them all."""
        sim, victim, seconds = self._sim, self._victim(rng), rng.uniform(*_CLOG_SECONDS)
        others = [name for name in sim.names if name != victim]
        links = [pair for pair in between([victim], others) if rng.random() < 0.7]
        sim.trace_event(
            "clog", f"for {seconds:.2f} s: " + ", ".join(f"{source} to {target}" for source, target in links)
        )
        sim.network.clog(links, seconds)

    def _reset(self, rng: random.Random) -> None:
        """Reset a member's connections right after it has sent a write, so that there are frames to lose."""
        sim, victim = self._sim, self._victim(rng)
        links = between([victim], [name for name in sim.names if rng.random() < 0.7])
        process = sim.live_process(victim)
        if process is not None:
            sim.write(process, 1)
        sim.timeline.after(rng.uniform(0, 2 * sim.knobs.conditions.delay), sim.reset, links)

    def _false_evidence(self, rng: random.Random) -> None:
        """Report to one member that another has died. The report is out of date, or was never true."""
        sim = self._sim
        observer, peer = rng.choice(sim.names), self._victim(rng)
        if observer != peer and rng.random() < sim.knobs.false_evidence:
            sim.notify_gone(observer, peer)

    # -----------------------------------------------------------------------------------------------------------------
    # Processes and clocks.

    def _crash(self, rng: random.Random) -> None:
        victim, down, crash_countdown = self._victim(rng), rng.uniform(*_DOWN_SECONDS), rng.randrange(_FUSE)
        if rng.random() < 0.1:
            # Crash all members at the same time.
            for name in self._sim.names:
                self._sim.schedule_crash(name, 0, down * down / _DOWN_SECONDS[1])
        self._sim.schedule_crash(victim, crash_countdown if rng.random() < 0.7 else 0, down * down / _DOWN_SECONDS[1])

    def _stop(self, rng: random.Random) -> None:
        """Stop a member gracefully, as a user would. It is restarted later."""
        process, timeout = self._sim.live_process(self._victim(rng)), rng.choice([0.0, 0.5, 5.0])
        if process is not None:
            self._sim.trace_event(process.name, f"is asked to stop within {timeout:g} seconds")
            process.leave(timeout)

    def _pause(self, rng: random.Random) -> None:
        self._sim.pause(self._victim(rng), rng.uniform(*_PAUSE_SECONDS), busy=self._busy.random() < 0.5)

    def _jump(self, rng: random.Random) -> None:
        self._sim.jump(self._victim(rng), rng.choice([0.1, 1.0, 5.0, 3600.0]) * rng.random())

    def _transfer(self, rng: random.Random) -> None:
        sim = self._sim
        target, deaf, when = (
            rng.choice([*sorted(sim.current_places), None]),
            rng.random(),
            rng.uniform(0, _SOON_SECONDS),
        )
        heals = rng.uniform(*_CUT_SECONDS) / 4
        for process in sim.alive():
            leads = process.replica.core.role == LEADER
            if leads and sim.transfer(process, target) and deaf < sim.knobs.deaf_on_transfer:
                others = [(name, process.name) for name in sim.names if name != process.name]
                sim.timeline.after(max(0.0, when - _SOON_SECONDS / 2), sim.cut, others)
                sim.timeline.after(when + heals, sim.heal)

    # -----------------------------------------------------------------------------------------------------------------
    # Disks.

    def _stall(self, rng: random.Random) -> None:
        self._sim.stall(self._victim(rng), rng.uniform(*_PAUSE_SECONDS))

    def _disk_error(self, rng: random.Random) -> None:
        sim, victim = self._sim, self._victim(rng)
        kind, nth = rng.choice(_FAILING), rng.randrange(1, 4)
        sim.trace_event(victim, f"its disk will fail at its {nth}. {kind}")
        sim.disks[victim].fail(kind, nth, rng.choice([errno.EIO, errno.EIO, errno.ENOSPC]))
        sim.failing.add(victim)

    def _full(self, rng: random.Random) -> None:
        sim, victim = self._sim, self._victim(rng)
        disk = sim.disks[victim]
        if disk.capacity is None:
            sim.trace_event(victim, "its disk is full")
            disk.capacity = disk.used() + rng.randrange(4096)
            sim.failing.add(victim)
            sim.timeline.after(rng.uniform(*_FULL_SECONDS), self._make_room, victim)

    def _make_room(self, victim: str) -> None:
        self._sim.trace_event(victim, "there is room again on its disk")
        self._sim.disks[victim].capacity = None

    def _rot(self, rng: random.Random) -> None:
        sim, victim = self._sim, self._victim(rng)
        if sim.atlas.may_harm(victim):
            where = rot(sim.disks[victim], rng)
            if where:
                sim.trace_event(victim, f"a bit rots in {where}")
                sim.atlas.harmed(victim, "rot")
                sim.truth.note("rot")

    def _misdirect(self, rng: random.Random) -> None:
        sim, victim = self._sim, self._victim(rng)
        if sim.atlas.may_harm(victim) and sim.live_process(victim) is not None:
            sim.trace_event(victim, "its next write goes elsewhere")
            sim.atlas.harmed(victim, "a misdirected write")
            sim.disks[victim].misdirect = rng
            sim.truth.note("misdirected")

    def _wipe(self, rng: random.Random) -> None:
        """Wipe a member's disk. It restarts under the same name, but the others remember its old incarnation."""
        sim, victim = self._sim, self._victim(rng)
        early = sim.knobs.expect == len(sim.initial_members)
        if victim in sim.stay_dead or not sim.atlas.may_harm(victim) or not (early or sim.all_know(victim)):
            return
        sim.kill(victim)
        sim.trace_event(victim, "loses its disk")
        sim.replace_disk(victim)
        sim.truth.note("wiped")

    # -----------------------------------------------------------------------------------------------------------------
    # Faults that target a new leader.

    def new_leader(self, process: SimProcess) -> None:
        """Crash or partition a new leader, so that quick elections leave entries of many terms in the logs."""
        rng, sim = self._soon, self._sim
        strikes, when, how, crash_countdown = (
            rng.random(),
            rng.uniform(0, _SOON_SECONDS),
            rng.random(),
            rng.randrange(_FUSE),
        )
        term = process.replica.core.term
        if sim.calm or strikes >= sim.knobs.kill_new_leader or not self.allowed("new leader", term):
            return
        if how < 0.5:
            sim.timeline.after(when, sim.schedule_crash, process.name, crash_countdown, rng.uniform(*_DOWN_SECONDS))
            return
        others = [name for name in sim.names if name != process.name]
        friends = rng.randrange(len(others) + 1)
        sim.timeline.after(0.0, self._write_in_vain, process, friends + 1)
        sim.timeline.after(when, sim.cut, between([process.name], others[friends:]))
        sim.timeline.after(when + rng.uniform(*_CUT_SECONDS), sim.heal)

    def _write_in_vain(self, process: SimProcess, count: int) -> None:
        if not process.dead and process.failure is None:
            self._sim.write(process, count)
