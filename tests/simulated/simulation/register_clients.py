"""Simulated register clients on every member, and the linearizability check of their results."""

from functools import partial
from itertools import count

from coord._consensus.machine.roster import Roster, is_majority
from coord._consensus.machine.values import pack
from coord._consensus.paxos.operations import ANY, COLLECT, GET, INCREMENT, OK, SET, RegisterCall
from coord.testing.random_streams import stream
from simulated.paxos.checker import RecordedCall, check

#: Few enough that the checker can search all their orders.
_CALLS_PER_KEY = 10


def _newest_roster(sim):
    return max((process.replica.machine.roster for process in sim.alive()), default=Roster())


def has_lost_acceptors(sim):
    """Return whether a change of acceptors is stuck because the old acceptors have permanently lost their majority.

    Faults spare only a majority of the voters, which are the new acceptors. Registers are then unavailable, and members
    can be replaced only by force, as docs/advanced/registers.md describes.
    """
    roster = _newest_roster(sim)
    # A replaced member may still run, but the group rejects its frames.
    running = {process.replica.identity.incarnation for process in sim.healthy()}
    left = [seat.number for seat in roster.seats if seat.incarnation in running]
    return bool(roster.incoming) and not is_majority(left, roster.acceptors)


class RegisterClients:
    def __init__(self, sim):
        self._sim, self._rng, self._ticks = sim, stream(sim.seed, "registers"), count()
        self.history = {}
        self._last_reads = {}
        if sim.knobs.registers:
            sim.timeline.after(0.1, self._act, 0)

    def _act(self, number):
        sim, rng = self._sim, self._rng
        if not sim.calm:
            if sim.alive():
                calls = [(GET,), (SET,), (COLLECT,), (INCREMENT, b"", 1000), (SET, pack(number), rng.choice((0, ANY)))]
                self._call(f"r{number // _CALLS_PER_KEY}", *rng.choice(calls))
            sim.timeline.after(rng.choice((0.0, 0.002, 0.3)), self._act, number + 1)

    def _call(self, key, kind, value=b"", number=ANY):
        process = self._rng.choice(self._sim.alive())
        recorded = RecordedCall(key, kind, value, number, next(self._ticks))
        self.history.setdefault(key, []).append(recorded)
        call = RegisterCall(kind, key, partial(self._answered, recorded), value, number, process.local() + 1.0)
        process.calls.append(partial(process.replica.registers.add, call))
        process.wake()
        return recorded

    def _answered(self, recorded, answer):
        recorded.answer, recorded.ended_at = answer, next(self._ticks)

    def unfinished(self):
        """During recovery every key is read once more."""
        if not _newest_roster(self._sim).epoch or has_lost_acceptors(self._sim):
            return []
        unread = []
        for key in self.history:
            reads = self._last_reads.setdefault(key, [])
            if not any(read.answer and read.answer[0] == OK for read in reads):
                reads.append(self._call(key, GET))
                unread.append(key)
        return [f"the registers {unread} cannot be read"] if unread else []

    def check(self):
        for calls in self.history.values():
            check(calls)
