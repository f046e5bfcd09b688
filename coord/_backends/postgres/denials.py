"""Holds back the denial of a non-blocking acquire while a lease that has probably ended is being timed.

Either the holder is overdue according to the wall clocks, or a restart may have lost the record of a holder.
A script that accepted such a denial would exit before it had timed the lease, and so would the next script. A process
that was connected before the restart is probably serving requests, so it gets the denial immediately.
"""

from collections.abc import Callable
from typing import Any

from coord._backends.postgres.state import LogState
from coord._client.proposals import Proposal
from coord._consensus.machine import commands, replies

type Done = Callable[[Any], None]


class DoubtfulDenials:
    def __init__(self) -> None:
        self._held: list[tuple[Done, replies.Reply]] = []
        #: The `token_base` of the first state that this process loaded. Every restart raises it.
        self.first_token_base = 0

    def __bool__(self) -> bool:
        return bool(self._held)

    def hold(self, state: LogState, proposal: Proposal, reply: replies.Reply) -> bool:
        """Keep the proposal's callback and return True if `reply` is a doubtful denial."""
        is_denial = reply[0] == replies.DENIED and proposal.kind in (commands.ACQUIRE, commands.ACQUIRE_FOR)
        if is_doubtful := is_denial and self._is_doubtful(state, reply):
            self._held.append((proposal.done, reply))
        return is_doubtful

    def take_resolved(self, state: LogState) -> list[Done]:
        """Remove and return the callbacks whose holder has since renewed its lease or expired."""
        resolved = [entry for entry in self._held if not self._is_doubtful(state, entry[1])]
        for entry in resolved:
            self._held.remove(entry)
        return [done for done, _ in resolved]

    def take_all(self) -> list[Done]:
        held, self._held = self._held, []
        return [done for done, _ in held]

    def _is_doubtful(self, state: LogState, denial: replies.Reply) -> bool:
        if replies.gate_wait(denial):
            return state.is_timing_leases and state.machine.token_base == self.first_token_base
        return state.is_overdue(state.machine.session_of(denial[1]))
