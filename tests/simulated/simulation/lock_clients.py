"""Simulated clients that acquire, hold, hand over and release locks, cancel requests, and make fenced writes.

Each client has one request in flight, on a live member, so several clients stand for several threads. There are few
locks (l0, l1, ...), so they are always contended. Every third lock is a semaphore.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from coord._client.lock_request import GRANTED, ignore
from coord._consensus.machine import commands
from coord._consensus.machine.replies import GRANTED as GRANTED_REPLY
from coord._consensus.raft.roles import LEADER
from coord.errors import QuotaExceeded
from coord.testing.process import SimProcess
from coord.testing.random_streams import stream
from simulated.simulation.knobs import NEVER
from simulated.simulation.leases import Asked

if TYPE_CHECKING:
    from simulated.simulation.simulator import GroupSimulation

_NANOSECONDS = 1_000_000_000
_PERMITS = 2
#: (name, session, request, token) of a hold that has ended.
_Stale = tuple[str, int, int, int]


def permits_of(number: int) -> int:
    return _PERMITS if number % 3 == 2 else 1


class LockClients:
    def __init__(self, sim: GroupSimulation) -> None:
        self._sim = sim
        self._clients = [LockClient(sim, number) for number in range(sim.knobs.lock_clients)]
        self._rng = stream(sim.seed, "revocations")

    def begin(self) -> None:
        for client in self._clients:
            client.rest()
        if self._clients and self._sim.knobs.revoke_every < NEVER:
            self._revoke()

    def _revoke(self) -> None:
        """Revoke or recall a hold through any member, whose copy of the lock table may be stale."""
        sim, rng = self._sim, self._rng
        if sim.calm:
            return
        sim.timeline.after(rng.expovariate(1 / sim.knobs.revoke_every), self._revoke)
        process = sim.live_process(rng.choice(sim.names))
        if process is None or process.paused_until > sim.timeline.now or process.failure is not None:
            return
        holds = process.replica.machine.locks.holders(f"l{rng.randrange(sim.knobs.locks)}")
        if holds:
            hold = rng.choice(holds)
            if rng.random() < 0.1:
                process.propose(commands.recall, (hold.name,), ignore)
            else:
                process.propose(commands.revoke, (hold.name, hold.session, hold.token), ignore)

    def died(self, process: SimProcess) -> None:
        for client in self._clients:
            client.process_died(process)

    def begin_recovery(self) -> None:
        """Let the clients release their locks and finish their requests. Then acquire each lock on each member."""
        sim = self._sim
        for client in self._clients:
            client.hurry()
        if not self._clients:
            return
        for process in sim.healthy():
            client = LockClient(sim, len(self._clients))
            self._clients.append(client)
            client.final_requests(process)

    def entries_to_come(self) -> int:
        """Return how many entries the remaining final requests need: an acquire and a release for each lock."""
        return 2 * sum(len(client.wishes) for client in self._clients)

    def unfinished(self) -> list[str]:
        return [
            f"a client has not finished with {client.asked}" for client in self._clients if client.asked is not None
        ]


class LockClient:
    def __init__(self, sim: GroupSimulation, number: int) -> None:
        self._sim = sim
        self._rng = stream(sim.seed, "lock client", number)
        self._cache_rng = stream(sim.seed, "lock cache", number)
        self._check_rng = stream(sim.seed, "lock check", number)
        self._process: SimProcess | None = None
        #: The client's current request, until that request has completely ended.
        self.asked: Asked | None = None
        #: The final requests that the client still has to make during recovery.
        self.wishes: list[partial[None]] = []
        #: A hold that has ended. Any use of it must fail.
        self._stale: _Stale | None = None
        self._values = 0

    # -----------------------------------------------------------------------------------------------------------------
    # The request loop.

    def rest(self) -> None:
        if self.wishes:
            self._sim.timeline.after(0.01, self.wishes.pop(0))
        elif not self._sim.calm:
            self._sim.timeline.after(self._rng.expovariate(1 / self._sim.knobs.lock_think), self._want)

    def final_requests(self, process: SimProcess) -> None:
        self.wishes = [partial(self._acquire_once, process, number) for number in range(self._sim.knobs.locks)]
        self.rest()

    def _acquire_once(self, process: SimProcess, number: int) -> None:
        if not process.dead and process.failure is None:
            self._ask(Asked(self._sim.leases, process, f"l{number}", self._told, self._lost, **_plain(number)))

    def _want(self) -> None:
        sim, rng, knobs = self._sim, self._rng, self._sim.knobs
        if sim.calm or self.asked is not None:
            return
        process = self._somebody()
        number, odd = rng.randrange(knobs.locks), rng.random()
        shared, wait, reclaim = rng.random() < 0.4, rng.random() < 0.8, rng.random() < 0.5
        priority, delay = rng.choice((0, 0, 0, 1, -1)), rng.choice((0.0, 0.3, 1.0)) * knobs.lock_delay
        timeout, value = rng.choice((0.0, 0.1, 1.0, float("inf"))) * knobs.client_timeout, rng.random() < 0.2
        if process is None:
            self.rest()
            return
        permits = permits_of(number) if odd > 0.02 else 3
        asked = Asked(
            sim.leases,
            process,
            f"l{number}",
            self._told,
            self._lost,
            shared=shared and permits == 1,
            permits=permits,
            priority=priority,
            wait=wait,
            delay=int(delay * _NANOSECONDS),
            reclaim=reclaim,
            value=self._value() if value else b"",
            cached=permits == 1 and self._cache_rng.random() < knobs.cached_locks,
        )
        self._ask(asked)
        if timeout < float("inf"):
            sim.timeline.after(timeout, self._time_out, asked)

    def _ask(self, asked: Asked) -> None:
        self.asked, self._process = asked, asked.process
        self._sim.truth.note("lock asked for")
        self._say("asks for", asked)
        asked.ask()

    def _somebody(self) -> SimProcess | None:
        """Choose a process: usually the previous one, and often one that considers itself the leader."""
        sim, rng = self._sim, self._rng
        leaders = [process for process in sim.alive() if process.replica.core.role == LEADER]
        stays, asks_leader, other = rng.random() < 0.6, rng.random() < 0.3, rng.choice(sim.names)
        process = self._process
        if process is None or process.dead or not stays:
            process = rng.choice(leaders) if leaders and asks_leader else sim.live_process(other)
        if process is None or process.paused_until > sim.timeline.now or process.failure is not None:
            return None
        return process

    def _is_awake(self, asked: Asked, call: partial[None]) -> bool:
        """Return whether the caller's thread can act now.

        If its process is paused, schedule `call` for when it resumes.
        """
        if asked is not self.asked or asked.process.dead or asked.process.failure is not None:
            return False
        if asked.process.paused_until > self._sim.timeline.now:
            self._sim.timeline.at(asked.process.paused_until, call)
            return False
        return True

    def _time_out(self, asked: Asked) -> None:
        if self._is_awake(asked, partial(self._time_out, asked)) and not asked.outcome and asked.give_up():
            self._sim.truth.note("lock given up")
            self._over("gives up", asked)

    # -----------------------------------------------------------------------------------------------------------------
    # Callbacks.

    def _told(self, asked: Asked) -> None:
        if asked.outcome != GRANTED:
            self._over(f"is told {asked.outcome} {asked.request.error or ''}", asked)
            return
        self._say("has", asked)
        self._go_on(asked)

    def _go_on(self, asked: Asked) -> None:
        sim = self._sim
        if sim.knobs.revoke_every < NEVER and not sim.calm and self._check_rng.random() < 0.4:
            asked.check(self._check_rng.random() * sim.options[asked.process.name].lease)
        pause = 0.01 if sim.calm else self._rng.expovariate(1 / sim.knobs.lock_hold)
        sim.timeline.after(pause, self._use, asked)

    def hurry(self) -> None:
        asked = self.asked
        if asked is not None and asked.outcome == GRANTED and not asked.ended:
            self._sim.timeline.after(0.01, self._use, asked)

    def _lost(self, asked: Asked, reason: str) -> None:
        self._sim.truth.note(f"lock lost: {reason}")
        self._over(f"loses ({reason})", asked)

    def process_died(self, process: SimProcess) -> None:
        if self.asked is not None and self.asked.process is process:
            asked, self.asked = self.asked, None
            if not process.dead and not asked.ended:
                # The process is alive but is no longer a member, so the client stops waiting for it.
                asked.abandon()
            self.rest()

    # -----------------------------------------------------------------------------------------------------------------
    # Actions on a held lock.

    def _use(self, asked: Asked) -> None:
        if not self._is_awake(asked, partial(self._use, asked)) or asked.ended:
            return
        rng, request = self._rng, asked.request
        does = rng.random()
        if self._sim.calm or does < 0.4 or (asked.uses_cache and self._cache_rng.random() < 0.7):
            self._release(asked)
        elif does < 0.45:
            # Abandon the hold, as if the caller's thread had been interrupted.
            self._keep_stale(asked)
            asked.abandon()
            self._over("throws away", asked)
        elif does < 0.55 and not request.shared and request.permits == 1:
            self._keep_stale(asked)
            asked.downgrade(partial(self._downgraded, asked, request.token))
            self._go_on(asked)
        elif does < 0.63:
            asked.set_value(self._value())
            self._go_on(asked)
        elif does < 0.77:
            # Keep the lock for up to twice the session TTL, which requires renewals.
            seconds = 2 * rng.random() * self._sim.options[asked.process.name].session_ttl
            self._sim.timeline.after(seconds, self._use, asked)
        else:
            hold = (request.name, request.session, request.id, request.token)
            self._write_under(asked.process, hold if rng.random() < 0.8 else self._stale or hold)
            self._go_on(asked)

    def _release(self, asked: Asked) -> None:
        successor = self._rng.choice(sorted(self._sim.current_places)) if self._rng.random() < 0.2 else ""
        if self._rng.random() < 0.5 and not asked.uses_cache:  # a cached hold outlives its release
            self._keep_stale(asked)
        self._say("releases", asked)
        asked.release(partial(self._released, asked), successor)

    def _released(self, asked: Asked, reply: Any) -> None:
        if asked is not self.asked:
            return
        stale, process = self._stale, asked.process
        late = self._rng.random() < 0.3
        if late and stale is not None and stale[1] == process.replica.numbering.session:
            # Send a late duplicate of a release. In another session, its numbers could refer to a different request.
            self._propose(process, commands.release, (stale[0], stale[2], stale[3], ""))
        if asked.uses_cache and self._cache_rng.random() < 0.8:
            self._sim.timeline.after(self._cache_rng.expovariate(5), self._again, asked)
        else:
            self._over(f"has released ({reply})", asked)

    def _again(self, asked: Asked) -> None:
        """Repeat a cached request. After a pause, the caller's thread may run before the loop's."""
        process, last = asked.process, asked.request
        if asked is not self.asked or process.dead or process.failure is not None:
            return
        if self._sim.calm:
            self._over("has released", asked)
        elif (resumes_at := process.paused_until - 0.001) > self._sim.timeline.now:
            self._sim.timeline.at(resumes_at, self._again, asked)
        else:
            options = {"shared": last.shared, "delay": last.delay, "cached": True}
            self._ask(Asked(self._sim.leases, process, last.name, self._told, self._lost, **options))

    def _downgraded(self, asked: Asked, token: int, reply: Any) -> None:
        """Sometimes send a late release with the token from before the downgrade."""
        request = asked.request
        if reply == (GRANTED_REPLY, request.token, request.slot) and self._rng.random() < 0.3:
            self._propose(asked.process, commands.release, (request.name, request.id, token, ""))

    def _keep_stale(self, asked: Asked) -> None:
        request = asked.request
        self._stale = (request.name, request.session, request.id, request.token)

    def _write_under(self, process: SimProcess, hold: _Stale) -> None:
        value = self._value()
        compares, operations = [commands.compare_hold(*hold)], [commands.put_operation(f"g{hold[0]}", value)]
        self._propose(process, commands.transaction, (compares, operations))

    def _propose(self, process: SimProcess, maker: Any, arguments: tuple[Any, ...]) -> None:
        try:
            process.propose(maker, arguments, lambda reply: None)
        except QuotaExceeded:
            self._sim.truth.note("a write under a lock was too large")

    def _value(self) -> bytes:
        self._values += 1
        return b"%d" % self._values

    # -----------------------------------------------------------------------------------------------------------------
    # The end of a request.

    def _over(self, what: str, asked: Asked) -> None:
        self._say(what, asked)
        if asked is self.asked:
            self.asked = None
            self.rest()

    def _say(self, what: str, asked: Asked) -> None:
        if self._sim.trace is not None:
            self._sim.trace_event(asked.process.name, f"somebody {what} {asked}")


def _plain(number: int) -> dict[str, Any]:
    return {"permits": permits_of(number)}
