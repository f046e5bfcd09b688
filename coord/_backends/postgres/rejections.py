"""Answers a large write from this process's copy if a quota or a failed comparison rejects it.

The server cannot tell that a row changes nothing. It would store the value, and send it to every process.
"""

from coord._backends.postgres.applier import Applier, Process
from coord._client.proposals import Proposal
from coord._consensus.machine import command_checks, commands, key_commands
from coord._consensus.machine.replies import Reply
from coord._consensus.raft.batch import ENTRY_OVERHEAD_BYTES

#: Smaller writes are not worth the check, which costs a round trip if the copy was outdated.
_CHECKED_BYTES = 1024


class Rejections:
    def __init__(self, process: Process, applier: Applier) -> None:
        self._process = process
        self._applier = applier
        #: The proposals that existed before the last request. The copy has every write that preceded them.
        self._covered: set[Proposal] = set()

    def abandon(self) -> None:
        """Record that the last request did not complete."""
        self._covered = set()

    def answer(self) -> bool:
        """Answer the rejected writes at the front of the queue. Call this only while no request is pending.

        If the result is True, the copy may be outdated. The caller must then send a request without commands.
        """
        process = self._process
        covered = self._covered
        self._covered = set()
        proposals = process.numbering.unanswered()
        for proposal in proposals:
            if (reply := self._predict(proposal)) is None:
                break  # it may change the outcome of the later writes
            if proposal not in covered:
                self._covered = set(proposals)
                return True
            proposal.withdraw()
            process.numbering.end(proposal.sequence)
            process.counters.write_answered()
            process.defer(proposal.done, reply)
        return False

    def _predict(self, proposal: Proposal) -> Reply | None:
        if len(proposal.entry) < _CHECKED_BYTES or proposal.kind not in (commands.PUT, commands.TRANSACTION):
            return None
        if proposal.sent:
            return None  # an abandoned request may still append it
        machine = self._applier.state.machine
        session = machine.sessions.get(proposal.session)
        if session is None or machine.move.stage != commands.OPEN:
            return None
        if (due := machine.next_due()) is not None and due <= self._applier.clock.time_at(self._process.now):
            return None  # its row would first delete the expired keys
        try:
            command = command_checks.decode(proposal.entry[ENTRY_OVERHEAD_BYTES:], machine.protocol)
        except commands.BadCommand:
            return None
        return key_commands.rejection(machine, session, machine.applied_index + 1, command)
