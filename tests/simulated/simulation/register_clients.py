"""Callers of registers at all members of a world, and the judge of what they were told."""

from __future__ import annotations

from functools import partial
from itertools import count

from coord.machine.roster import Roster, is_majority
from coord.machine.values import pack
from coord.paxos.operations import ANY, COLLECT, GET, INCREMENT, OK, SET, RegisterCall
from coord.testing.random_streams import stream
from paxos.checker import Noted, check

#: So few calls on each key that all their orders can be searched.
_CALLS_PER_KEY = 10


def _newest_roster(world):
    return max((process.replica.machine.roster for process in world.alive()), default=Roster())


def has_lost_acceptors(world):
    """Faults spare a majority of the voters. While the acceptors change to those, the old ones may lose theirs for
    good. Then the registers stand still, and members are replaced only by force, as docs/guides/registers.md says."""
    roster = _newest_roster(world)
    # One that was replaced may still run, but the group refuses its frames.
    running = {process.replica.identity.incarnation for process in world.healthy()}
    left = [seat.number for seat in roster.seats if seat.incarnation in running]
    return bool(roster.incoming) and not is_majority(left, roster.acceptors)


class RegisterClients:
    def __init__(self, world):
        self._world, self._rng, self._ticks = world, stream(world.seed, "registers"), count()
        self.history = {}
        self._last_reads = {}
        if world.knobs.registers:
            world.timeline.after(0.1, self._act, 0)

    def _act(self, number):
        world, rng = self._world, self._rng
        if not world.calm:
            if world.alive():
                calls = [(GET,), (SET,), (COLLECT,), (INCREMENT, b"", 1000), (SET, pack(number), rng.choice((0, ANY)))]
                self._call(f"r{number // _CALLS_PER_KEY}", *rng.choice(calls))
            world.timeline.after(rng.choice((0.0, 0.002, 0.3)), self._act, number + 1)

    def _call(self, key, kind, value=b"", number=ANY):
        process, noted = self._rng.choice(self._world.alive()), Noted(key, kind, value, number, next(self._ticks))
        self.history.setdefault(key, []).append(noted)
        call = RegisterCall(kind, key, partial(self._answered, noted), value, number, process.local() + 1.0)
        process.calls.append(partial(process.replica.registers.add, call))
        process.wake()
        return noted

    def _answered(self, noted, answer):
        noted.answer, noted.ended = answer, next(self._ticks)

    def unfinished(self):
        """In peace every key is read once more."""
        if not _newest_roster(self._world).epoch or has_lost_acceptors(self._world):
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
