"""Checks that a caller for which `Hold.held` is true holds the lock at that moment, according to the committed log.

`Hold.held` is true if the request was granted, has not been released or reported lost, and the session's lease is valid
by the member's own clock. The check also applies while the process is paused.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from coord._client.lease import EXPIRED, JEOPARDY, LAPSED, REVOKED, SUSPENDED, VALID, Lease
from coord._client.lock_cache import IDLE_SECONDS
from coord._client.lock_request import GRANTED, LockRequest
from coord._consensus.machine import replies
from coord.testing.process import SimProcess
from simulated.simulation.truth import Truth

if TYPE_CHECKING:
    from simulated.simulation.simulator import GroupSimulation

#: The allowed transitions between session states. VALID to SUSPENDED happens only in a process that was paused.
_AFTER = {
    VALID: {JEOPARDY, SUSPENDED, EXPIRED},
    JEOPARDY: {VALID, SUSPENDED, EXPIRED},
    SUSPENDED: {VALID, JEOPARDY, EXPIRED},
    EXPIRED: set[str](),
}
#: How an `Asked` ended for its caller.
RELEASED, LOST, GIVEN_UP = "released", "lost", "given up"
_ROUNDING = 1e-5


class Asked:
    """A lock request as its caller sees it. Each call runs in the process's next iteration, as with `Loop.post`."""

    def __init__(
        self,
        leases: Leases,
        process: SimProcess,
        name: str,
        told: Callable[[Asked], None] = lambda asked: None,
        lost: Callable[[Asked, str], None] = lambda asked, reason: None,
        **arguments: Any,
    ) -> None:
        """Call `told` when the outcome is known, and `lost` when a granted lock is lost.

        The other arguments are those of `LockRequest`.
        """
        self.process = process
        self.request = LockRequest(name, notify=self._was_told, lost=self._was_lost, **arguments)
        self.uses_cache = self.request.cached
        #: The outcome that was reported to the caller, or "" until then.
        self.outcome = ""
        #: How the request ended for its caller, or "" while the caller may rely on it.
        self.ended = ""
        #: The reply to its release.
        self.reply: Any = None
        #: The loop has started to release or abandon the request, so it must not report a loss any more.
        self._leaves = False
        self._leases = leases
        self._told = told
        self._lost = lost

    def __str__(self) -> str:
        request = self.request
        return f"{request.name} for {self.process.name} ({request.session:x}, {request.id}), token {request.token}"

    def believes(self) -> bool:
        """Return what `Hold.held` would return."""
        lease = self.request.lease
        return self.outcome == GRANTED and not self.ended and lease is not None and lease.is_valid(self.process.local())

    # -- The caller's actions, in any thread

    def ask(self) -> None:
        requests = self.process.replica.requests
        if self.uses_cache and requests.acquire_locally(self.request, self.process.local()):
            self.request.take_claim()  # a local grant cannot time out
            self._leases.borrowed(self)
            self._was_told(self.request)
        else:
            self._post(partial(requests.acquire, self.request))

    def check(self, min_remaining: float) -> None:
        """Do what `Hold.check` does."""
        lease, now = self.request.lease, self.process.local()
        if lease is not None and self.believes() and lease.remaining(now) >= min_remaining:
            self.request.promise(now + min_remaining)
            self._leases.promised[self] = max(now + min_remaining, self._leases.promised.get(self, now))

    def give_up(self) -> bool:
        """Abandon the request because of a timeout. Return False if the outcome has been reported in the meantime."""
        if not self.request.take_claim():
            return False
        self.abandon()
        return True

    def abandon(self) -> None:
        """Abandon the request, whatever its state."""
        self._end(GIVEN_UP)

        def abandon() -> None:
            self._leaves = True
            self.process.replica.requests.abandon(self.request)

        self._post(abandon)

    def release(self, done: Callable[[Any], None] = lambda reply: None, successor: str = "") -> None:
        self.request.cached &= self.believes()
        self._end(RELEASED)
        if self.request.cached and self.process.replica.requests.release_locally(self.request, self.process.local()):
            done((replies.OK,))
            return

        def answered(reply: Any) -> None:
            self._leases.released(self, reply)
            self.reply = reply
            done(reply)

        def release() -> None:
            self._leaves = True
            self.process.replica.requests.release(self.request, answered, successor)

        self._post(release)

    def downgrade(self, done: Callable[[Any], None] = lambda reply: None) -> None:
        self.request.cached = False
        self._post(lambda: self.process.replica.requests.downgrade(self.request, done))

    def set_value(self, value: bytes, done: Callable[[Any], None] = lambda reply: None) -> None:
        self._post(lambda: self.process.replica.requests.set_value(self.request, value, done))

    def _post(self, call: Callable[[], None]) -> None:
        if not self.process.dead:
            self.process.calls.append(call)
            self.process.wake()

    # -- Callbacks, on the loop's thread

    def _was_told(self, request: LockRequest) -> None:
        leases = self._leases
        leases.require(not self.outcome, f"L6: is notified twice of the outcome of {self}", self)
        leases.require(self.ended != GIVEN_UP, f"L6: is notified of the outcome of the abandoned request {self}", self)
        self.outcome = request.outcome
        if self.outcome == GRANTED:
            leases.granted(self)
        self._told(self)

    def _was_lost(self, request: LockRequest, reason: str) -> None:
        leases = self._leases
        leases.require(self.outcome == GRANTED, f"L6: loses {self}, whose grant was never reported", self)
        leases.require(self.ended != LOST, f"L6: loses {self} a second time", self)
        leases.require(not self._leaves, f"L6: loses {self}, which is being released or was given up", self)
        lease = request.lease
        if reason == REVOKED:
            leases.require(
                (request.session, request.id) in leases.revoked,
                f"L9: {self} is reported as revoked, but never was",
                self,
            )
        elif lease is not None and not lease.ended:
            leases.require(not leases.holds(self), f"L6: reports the loss of {self}, but still holds it", self)
        if not self.ended:
            self._end(LOST)
            self._lost(self, reason)

    def _end(self, how: str) -> None:
        self.ended = self.ended or how
        self._leases.believers.pop(self, None)
        if self.ended != LOST:
            self.request.promises.clear()
            self._leases.promised.pop(self, None)


class Leases:
    def __init__(self, sim: GroupSimulation, truth: Truth) -> None:
        self._sim = sim
        self._truth = truth
        #: The holds that callers rely on, as long as their lease is valid.
        self.believers: dict[Asked, None] = {}
        #: Until when each caller relies on a `check`, by its own clock, even if the hold is revoked.
        self.promised: dict[Asked, float] = {}
        #: (session, request) of every hold that was ever revoked.
        self.revoked: set[tuple[int, int]] = set()
        #: The lease and the session state that were last reported in each process.
        self._states: dict[SimProcess, tuple[Lease, str]] = {}
        #: For each process: the session whose lease was confirmed, and when the confirming renewal was sent.
        self._confirmed: dict[str, tuple[int, float]] = {}
        drift = max(abs(rate - 1) for rate in sim.knobs.rates)
        #: Whether the clocks' drift is within the bound that sessions assume.
        self._even = drift <= min(options.clock_drift for options in sim.options.values()) + 1e-9

    def require(self, holds: bool, what: str, asked: Asked) -> None:
        self._truth.require(holds, what, asked.process)

    def holds(self, asked: Asked) -> bool:
        """Return whether `asked` holds its lock according to the committed log."""
        request = asked.request
        hold = self._truth.machine.locks.hold(request.session, request.id)
        return hold is not None and hold.name == request.name and hold.token == request.token

    def _trusted(self, term: int) -> bool:
        """Return whether the timing rules apply to the leader of `term`.

        Excessive drift or a recent clock jump voids them.
        """
        leader = self._sim.place_of(self._truth.leaders.get(term, 0))
        options = self._sim.options[self._sim.names[0]]
        return self._even and self._sim.timeline.now - self._sim.jumped_at.get(leader or "", float("-inf")) > (
            2 * options.session_ttl / min(self._sim.knobs.rates)
        )

    def _has_successor(self, process: SimProcess) -> bool:
        """Return whether the member was replaced while `process` still runs.

        The replacement takes over the session, and nothing has notified the old process that it must stop.
        """
        sim, member = self._sim, process.member
        return any(sim.members[place] == member for place in sim.processes if place != process.name)

    # -----------------------------------------------------------------------------------------------------------------
    # Checks that committed entries trigger.

    def session_ended(self, session: int, how: str, term: int) -> None:
        """Check that a session's owner, even a paused one, does not consider it valid once its end has committed."""
        if not self._trusted(term):
            return
        for process in self._sim.alive():
            lease = process.replica.own.lease
            if lease.session == session and lease.is_valid(process.local()) and not self._has_successor(process):
                self._truth.require(
                    False,
                    f"S4: its session is {how}, but its lease is valid for another "
                    f"{lease.remaining(process.local()):.3f} s",
                    process,
                )

    def hold_gone(self, session: int, request: int, term: int, *, by_session: bool) -> None:
        """Check that no caller still relies on a hold that has ended."""
        if by_session and not self._trusted(term):
            return
        for asked in self.believers:
            if by_session and self._has_successor(asked.process):
                continue
            if (asked.request.session, asked.request.id) == (session, request):
                self.require(not asked.believes(), f"L3: still considers {asked} held, but the hold has ended", asked)

    def check_promises(self, session: int, request: int, *, by_clock: bool) -> None:
        """L9: a hold outlasts every `check` that its caller passed. `S4` covers a hold that ends with its session."""
        for asked in [one for one in self.promised if (one.request.session, one.request.id) == (session, request)]:
            until = self.promised.pop(asked)
            if not asked.process.dead and (not by_clock or (self._even and not self._sim.jumped_at)):
                early = until - asked.process.local()
                self.require(early <= 0, f"L9: {asked} ends {early:.3f} s before the promised time", asked)

    # -----------------------------------------------------------------------------------------------------------------
    # Checks of what members report.

    def granted(self, asked: Asked) -> None:
        """Check that `asked` really holds the lock that it was granted, as do all others that rely on the same lock."""
        request, lease = asked.request, asked.request.lease
        self._truth.note("lock granted")
        self.require(
            lease is not None and lease.session == request.session,
            f"L3: {asked} has no lease of its own session",
            asked,
        )
        self.require(asked.believes(), f"L3: is granted {asked}, but its lease is not valid", asked)
        self._is_true(asked)
        self.believers[asked] = None
        for other in self.believers:
            if other.request.name == request.name and other is not asked:
                self._is_true(other)

    def borrowed(self, asked: Asked) -> None:
        """A local grant must not overtake a waiter that its member knows of, or share its hold with another caller."""
        request = asked.request
        self._truth.note("lock taken from the cache")
        self.require(not asked.process.replica.machine.locks.queue(request.name), f"L8: {asked} jumps the queue", asked)
        users = [(other.request.session, other.request.id) for other in self.believers]
        self.require((request.session, request.id) not in users, f"L8: {asked} is already in use", asked)

    def _is_true(self, asked: Asked) -> None:
        request, truth = asked.request, self._truth
        if not asked.believes():
            return
        hold = truth.machine.locks.hold(request.session, request.id)
        if hold is None:
            over = not truth.machine.has_session(request.session)
            # The leader that ended the session, and so its clock, is unknown here. `session_ended` has checked that.
            even = self._even and not self._sim.jumped_at and not self._has_successor(asked.process)
            self.require(
                over and not even, f"L3: considers {asked} held, but the committed state has no such hold", asked
            )
            return
        # The log is ahead of the caller while the reply to its downgrade is in flight.
        newer = hold.shared and not request.shared and hold.token > request.token
        self.require(
            hold.name == request.name and hold.slot == request.slot and (hold.token == request.token or newer),
            f"L3: considers {asked} held, but the committed hold is {hold}",
            asked,
        )

    def released(self, asked: Asked, reply: Any) -> None:
        """Check the reply to a release."""
        session = asked.request.session
        if isinstance(reply, Exception) or (asked.uses_cache and reply[0] == replies.GRANTED):
            return
        if reply[0] == replies.NOT_HELD and (session, asked.request.id) in self.revoked:
            return  # the acknowledgement of the revocation may still be in flight
        hold = self._truth.machine.locks.hold(session, asked.request.id)
        self.require(hold is None, f"L5: the release of {asked} returns {reply}, but {hold} remains", asked)
        if reply[0] == replies.NOT_HELD:
            self.require(
                not self._truth.machine.has_session(session),
                f"L5: the release of {asked} returns NOT_HELD, but its session is open",
                asked,
            )

    # -----------------------------------------------------------------------------------------------------------------
    # Session states, as reported to watchers.

    def started(self, process: SimProcess) -> None:
        process.replica.own.watchers.append(partial(self._state, process))

    def died(self, process: SimProcess) -> None:
        self._states.pop(process, None)
        for asked in [asked for asked in self.believers if asked.process is process]:
            del self.believers[asked]

    def _state(self, process: SimProcess, lease: Lease, state: str) -> None:
        truth, known = self._truth, self._states.get(process)
        self._states[process] = lease, state
        truth.note(f"session {state}")
        if known is None:
            return
        before, told = known
        if before is not lease:
            # Only a session that its owner gave up may come back, and then without its holds.
            truth.require(
                told == EXPIRED, f"S5: a new session starts, but the previous one was last reported as {told}", process
            )
            truth.require(
                before.session != lease.session or before.ended == LAPSED,
                "S5: a session that has ended is valid again",
                process,
            )
            return
        truth.require(state in _AFTER[told], f"S5: its session is reported as {state} after {told}", process)
        if (told, state) == (VALID, SUSPENDED):
            options = process.replica.options
            late = process.local() - process.due_local
            truth.require(
                late > options.lease - options.jeopardy - _ROUNDING,
                f"S5: its session is SUSPENDED without having been in JEOPARDY; it woke {late:.3f} s late",
                process,
            )
            truth.note("session suspended at once")

    def after_iteration(self, process: SimProcess) -> None:
        """Check the cache, revocations and the lease.

        If a lease is valid again, its callers must really hold their locks.
        """
        replica = process.replica
        for name, hold in replica.requests.cache.holds.items():
            self._truth.require(
                replica.now < hold.used_at + 2 * IDLE_SECONDS, f"L8: the idle lock {name} stays cached", process
            )
        for asked in self.believers if self.revoked else ():
            if asked.process is process and replica.machine.locks.is_revoked(asked.request.session, asked.request.id):
                self.require(not asked.believes(), f"L9: still uses {asked} after applying its revocation", asked)
        lease = replica.own.lease
        if not lease.ended and any(id[0] == lease.session for id in replica.machine.locks.ttls.undelivered):
            # Without an answer, the whole session would expire.
            self._truth.require(len(replica.numbering) > 0, "L9: does not answer a revocation", process)
        confirmed = lease.session, lease.confirmed_at
        if self._confirmed.get(process.name) == confirmed:
            return
        self._confirmed[process.name] = confirmed
        self._sim.rules.lease_confirmed(process, lease.session, lease.confirmed_at)
        if not lease.is_valid(process.local()):
            return
        even = self._even and not self._sim.jumped_at and not self._has_successor(process)
        if even and not self._truth.machine.has_session(lease.session):
            self._truth.require(False, "S4: its lease is still valid after its session has ended", process)
        for asked in self.believers:
            if asked.process is process:
                self._is_true(asked)

    # -----------------------------------------------------------------------------------------------------------------
    # Checks at the end of the run.

    def unfinished(self, process: SimProcess) -> list[str]:
        replica, missing = process.replica, []
        state = replica.own.lease.state(process.local())
        if state != VALID or not replica.own.is_open:
            missing.append(f"{process.name}'s session is {state}, {'open' if replica.own.is_open else 'not open'}")
        return missing

    def left_behind(self, process: SimProcess) -> list[str]:
        count = len(process.replica.requests)
        return [f"{process.name} has {count} unfinished lock requests"] if count else []

    def check_end(self) -> None:
        for asked in self.believers:
            self.require(False, f"L6: {asked} was neither released nor lost", asked)
