"""The transaction coordinator's side of a three-phase commit: `coordinator.transaction(protocol="3pc")`."""

import secrets
from collections.abc import Sequence
from datetime import timedelta
from functools import partial
from types import TracebackType
from typing import Any, NoReturn

from coord._concurrency.threads import Waiter
from coord._consensus.machine.values import Value, decode_value, encode_value
from coord._consensus.paxos.commit_protocol import RECORDS_MAX
from coord._consensus.paxos.operations import VALUE_BYTES_MAX
from coord._consensus.paxos.three_phase import ABORT, COMMIT, VOTED_NO, YES
from coord._durations import in_seconds
from coord._extensions.register import check_frames
from coord._extensions.transactions.ending import Ending
from coord._extensions.transactions.interruption import RESOLVE_SECONDS
from coord._extensions.transactions.ledger import ledger_of
from coord._extensions.transactions.participants.adapt import adapt
from coord._extensions.transactions.recovery import Branch, check_name
from coord._extensions.transactions.registry import Transactions, is_registered
from coord._extensions.transactions.three_phase_participant import branch_id, is_retryable, require_recoverable
from coord._features.calls.caller import Caller
from coord._logs.logs import Log, clean_up
from coord._member.replica import Replica
from coord._platform.interrupts import reraise_interrupt
from coord._text.strings import plain
from coord.errors import (
    ConfigurationError,
    HeuristicMixed,
    QuotaExceeded,
    TransactionAborted,
    TransactionInDoubt,
    Unsupported,
)

_log = Log("coord.transactions")

#: The fraction of the timeout within which all participants must vote.
_VOTING_FRACTION = 0.7


class _NeedsDurableMember(Unsupported, ConfigurationError):
    """Raised if the transaction coordinator is not a member with durable storage. The manual names both bases."""


class ThreePhaseTransaction:
    """An atomic transaction across databases at several members.

    A majority of those members decides the outcome, without involving the group's leader. Not thread-safe. As a context
    manager, it commits at the end of the block, unless the block raises.
    """

    def __init__(
        self, caller: Caller, transactions: Transactions, participants: Sequence[str], timeout: float | timedelta | None
    ) -> None:
        self._caller, self._transactions, self._timeout = caller, transactions, in_seconds(timeout)
        # A handle that starts on first use is never a member, so do not start it just to check.
        member = None if caller.lifecycle.start_pending else caller.running_loop().engine
        if not isinstance(member, Replica) or member.registers.volatile:
            raise _NeedsDurableMember(
                "The coordinator of a three-phase commit stores its vote on disk, so it must be a coord.Node with a "
                'data_dir and mode="thread". Use protocol="2pc" here.'
            )
        self._loop = caller.running_loop()
        check_frames(caller, "three-phase commits")
        self._registers = member.registers
        #: By member and resource: the arguments for its work.
        self._work: dict[str, dict[str, Any]] = {plain(name): {} for name in (caller.name, *participants)}
        if isinstance(participants, str) or len(self._work) < 3:
            raise ConfigurationError(
                f"Invalid participants={participants!r}. At least three participants are needed, including this "
                "member, so that a majority can continue if this member fails. A participant without work can serve "
                "as a witness."
            )
        if non_members := self._work.keys() - member.core.membership.members.keys():
            raise ConfigurationError(
                f"{min(map(repr, non_members))} is not a member. Only members can participate, because participants "
                "must store their votes on disk."
            )
        #: The ID to pass to `Transactions.status` at any participant.
        self.id = f"3pc-{secrets.token_hex(12)}"
        self._branches: list[Branch] = []
        self._done = False
        #: ABORT, COMMIT; or YES: this member has voted, and the outcome is not known.
        self._state = ABORT
        #: Receives the outcome and its reason, once the protocol has started.
        self._decision: Waiter | None = None
        self._ending = Ending(self.id, self._branches, self._loop.clock)

    def enlist[T](self, resource: T, *, name: str) -> T:
        """Enlist a resource, as in `DistributedTransaction.enlist`. The resource must support prepared transactions,
        and must be registered in this process."""
        self._check_open()
        name = plain(name)
        if not is_registered(self._transactions, name) or any(branch.name == name for branch in self._branches):
            raise ConfigurationError(
                f"Cannot enlist {name!r}. Call transactions.register({name!r}, connect=...) first, and enlist each "
                "resource only once."
            )
        branch = Branch(name, adapt(resource))
        require_recoverable(branch)
        branch.begin(branch_id(self._loop, self.id))
        self._branches.append(branch)
        return resource

    def call(self, member: str, name: str, argument: Value = None) -> None:
        """Schedule work on another participant.

        At commit time, `member` calls its `work` function with `argument`. It uses the function registered for the
        resource `name`.

        Does not block. Raises QuotaExceeded if the arguments for one member exceed 64 KiB.
        """
        self._check_open()
        member, name = plain(member), check_name(name)
        if member not in self._work or member == self._caller.name:
            raise ConfigurationError(
                f"{member!r} is not one of the other participants. Use enlist() for this member's own resources."
            )
        work = {**self._work[member], name: [*self._work[member].get(name, ()), decode_value(encode_value(argument))]}
        if len(encode_value(work)) > VALUE_BYTES_MAX:
            raise QuotaExceeded(f"The arguments for {member!r} exceed 64 KiB. This call was not added.")
        self._work[member] = work

    def put(self, *arguments: Any, **keywords: Any) -> NoReturn:
        """Raise ConfigurationError. A three-phase commit cannot change the config map or set conditions on it."""
        raise ConfigurationError('A three-phase commit cannot use the config map or locks. Use protocol="2pc".')

    delete = require = require_revision = require_exists = require_empty = require_value = put

    def commit(self) -> None:
        """Commit the transaction. Blocks until the outcome is decided and this member's branches are finished.

        The other participants finish asynchronously. Raises TransactionAborted if it aborted, and TransactionInDoubt if
        no majority of the participants responds within the timeout.
        """
        self._check_open()
        try:
            reason = self._decide()
            # This step is not left to `_end`, which an interrupt could skip at its very start.
            self._ending.finish_branches(self._finish)
        except HeuristicMixed:
            raise
        except BaseException as error:
            if self._ending.interruption.postpone(error) or not isinstance(error, Exception):
                return  # `_end` raises it
            if self._state == ABORT:
                raise TransactionAborted(str(error).partition("; ")[0] or repr(error), is_retryable(error)) from error
            raise TransactionInDoubt(self.id, why=repr(error)) from error
        finally:
            self._end()
        if self._state == ABORT:
            raise TransactionAborted(
                reason or "a participant aborted it, for example because it lost contact with the coordinator",
                VOTED_NO not in reason,
            )
        if self._state != COMMIT:
            raise TransactionInDoubt(self.id, why="a majority of its participants did not respond")

    def rollback(self) -> None:
        """Roll back the transaction. Does nothing if it has already ended."""
        if not self._done:
            self._check_open()
            self._end()

    def __enter__(self) -> ThreePhaseTransaction:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is None and not self._done:
            self.commit()
        self.rollback()

    def _check_open(self) -> None:
        self._caller.running_loop()
        if self._done:
            raise RuntimeError("This transaction has ended. Start a new one.")

    def _decide(self) -> str:
        """Run the protocol, and return the reason if the transaction aborts."""
        loop = self._loop
        self._caller.require_time(self._timeout)
        deadline = self._caller.deadline(loop, self._timeout)
        if (work := loop.when(self._work_by_member_number, deadline)) is None:
            raise TimeoutError("the participants are not in the roster yet; updating the roster requires a Raft leader")
        commits, started, decision = self._registers.start().commits, loop.waiter(), loop.waiter()
        self._decision = decision
        if len(commits.records) >= RECORDS_MAX:
            raise QuotaExceeded(
                f"{RECORDS_MAX} transactions are waiting for participants that are unreachable and have not been "
                "removed from the group."
            )
        try:
            loop.post(
                partial(
                    commits.begin,
                    self.id,
                    work,
                    _VOTING_FRACTION * (deadline - loop.clock()),
                    started.done,
                    decision.done,
                )
            )
            if not started.wait(deadline - loop.clock()):
                raise TimeoutError("this member's disk did not respond in time")
            for branch in self._branches:
                self._ending.prepare(branch)
        except BaseException:
            loop.post(partial(commits.vote, self.id, (), f"its coordinator {VOTED_NO}"))
            raise
        self._state = YES
        loop.post(partial(commits.vote, self.id, tuple(branch.key for branch in self._branches)))
        return self._await_decision(deadline - loop.clock())

    def _await_decision(self, seconds: float) -> str:
        """Wait for the participants' decision, and return the reason if the transaction aborts."""
        decision = self._decision
        # An interrupted wait may have consumed the wake-up.
        if decision and (decision.answer or decision.wait(seconds)) and decision.answer[0] in (COMMIT, ABORT):
            self._state = decision.answer[0]
            return str(decision.answer[1])
        return ""

    def _work_by_member_number(self) -> dict[int, bytes] | None:
        """Return the encoded work, keyed by member number, or None if a participant has no number yet. Runs on the loop
        thread."""
        if not (context := self._registers.start().context).ready:
            return None
        numbers = {seat.name: seat.number for seat in context.roster.seats}
        if not numbers.keys() >= self._work.keys():
            return None
        return {numbers[name]: encode_value(work) if work else b"" for name, work in self._work.items()}

    def _end(self) -> None:
        self._done = True
        try:
            self._ending.end(
                learn_outcome=self._learn_outcome, finish=self._finish, report=self._count, release=self._release
            )
            if self._state == COMMIT:
                self._ending.run_commit_hooks()
        finally:
            self._ending.interruption.reraise()

    def _count(self) -> None:
        ledger_of(self._caller).count("in_doubt" if self._state == YES else self._state.decode())

    def _release(self, branch: Branch) -> None:
        clean_up(_log, partial(branch.participant.release, self._state == COMMIT))

    def _learn_outcome(self) -> None:
        if self._state == YES:
            self._await_decision(RESOLVE_SECONDS)

    def _finish(self, branch: Branch) -> bool:
        if self._state == YES:
            return False
        participant = branch.participant
        try:
            self._ending.call(participant.tpc_commit if self._state == COMMIT else participant.tpc_rollback)
        except Exception as error:
            reraise_interrupt(error)
            _log.exception("Finishing transaction %s at resource %r failed.", self.id, branch.name)
            return False
        if (paxos := self._registers.paxos) is not None:
            self._loop.post(partial(paxos.commits.finished, self.id, (branch.key,)))
        return True
