"""Runs a two-phase commit as the transaction coordinator, including the handling of failures at each step.

Only the transaction coordinator can commit. It can therefore roll back on its own before it has proposed the commit,
and after the group has rejected it. While the outcome is unknown, it leaves prepared branches to recovery. After
an interrupt, it first asks the group for the outcome.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from coord._consensus.machine import commands, fields, replies
from coord._consensus.machine.commands import Command
from coord._consensus.machine.transaction_table import ABORTED, COMMITTED, INTENT
from coord._extensions.transactions.ending import Ending
from coord._extensions.transactions.interruption import RESOLVE_SECONDS
from coord._extensions.transactions.ledger import ledger_of
from coord._extensions.transactions.participants.base import BEST_EFFORT, MARKABLE, RECOVERABLE
from coord._extensions.transactions.participants.driver_errors import is_transient_for_participant
from coord._extensions.transactions.records import TransactionRecords
from coord._extensions.transactions.recovery import Branch, is_due
from coord._features.calls.caller import Caller
from coord._features.calls.config_writes import outcome
from coord._logs.logs import Log
from coord._platform.interrupts import ignoring, reraise_interrupt
from coord.errors import (
    ClosedError,
    Conflict,
    CoordError,
    HeuristicMixed,
    OutcomeUnknown,
    QueueFull,
    TransactionAborted,
    TransactionInDoubt,
)

_log = Log("coord.transactions")

#: The commit was requested, but there is no response yet.
_UNKNOWN = "unknown"
#: The timeout, in seconds, for resolving the intent that blocked a transaction.
_CLEAR_SECONDS = 0.5


class Commit:
    """A two-phase commit, from the first participant's `tpc_begin` to the last participant's `release`."""

    def __init__(self, caller: Caller, timeout: float | None) -> None:
        self._caller, self._timeout, self.ledger = caller, timeout, ledger_of(caller)
        self.id = self.ledger.allocate_id(caller, timeout)
        self.branches: list[Branch] = []
        #: The revision at which the config map was written, or 0 if unknown.
        self.revision = 0
        #: Whether the group may have received a command for this transaction.
        self.is_known = False
        #: The outcome if `end` is called now.
        self._state = ABORTED
        #: The marker of an intent that may exist.
        self._intent = ""
        #: The intent that blocked this transaction.
        self._blocking_intent = ""
        self._pins = False
        self._mixed: HeuristicMixed | None = None
        self._ending = Ending(self.id, self.branches, self.ledger.loop.clock)
        self._has_notified = False

    @property
    def is_aborted(self) -> bool:
        """Whether it is certain that no part of the transaction has committed."""
        return self._state == ABORTED and self._mixed is None

    def of(self, guarantee: str) -> list[Branch]:
        return [branch for branch in self.branches if branch.guarantee == guarantee]

    def run(self, compares: Sequence[Command], operations: Sequence[Command]) -> None:
        """Commit the transaction, then call `end`."""
        try:
            if len(self.branches) == 1 and not (compares or operations):
                self._commit_locally(self.branches[0])
            else:
                self._decide(compares, operations)
            # These steps are not left to `end`, which an interrupt could skip at its very start.
            self._ending.finish_branches(self._finish)
            if not self._ending.is_interrupted:
                self._notify_group()
        except HeuristicMixed as error:
            self._record_mixed(error)
        except TransactionAborted:
            raise
        except BaseException as error:
            if self._ending.interruption.postpone(error) or not isinstance(error, Exception):
                return  # `end` raises it
            self._ending.was_cancelled = isinstance(error, ClosedError)
            if self._state == ABORTED:
                of_group = isinstance(error, CoordError)
                retryable = (
                    isinstance(error, Conflict | TimeoutError | QueueFull)
                    if of_group
                    else is_transient_for_participant(error)
                )
                raise TransactionAborted(str(error).partition("; ")[0].strip() or repr(error), retryable) from error
            if not self.is_known:
                raise OutcomeUnknown(
                    f"The database may have committed: {error!r}. Check whether it did before retrying."
                ) from error
            raise TransactionInDoubt(self.id, why=str(error).partition("; ")[0].strip()) from error
        finally:
            self.end()

    def _decide(self, compares: Sequence[Command], operations: Sequence[Command]) -> None:
        self.is_known = True
        self._pins = any(compare[0] == commands.COMPARE_HOLD for compare in compares)
        for branch in self.branches:
            self._ending.prepare(branch)
        records = TransactionRecords(self._caller, self._timeout)
        marker = next(iter(self.of(MARKABLE)), None)
        if marker is None:
            self._state = _UNKNOWN
        else:
            self._intent = marker.key
        state = self._propose(records, compares, operations)
        if state == INTENT and marker is not None:
            with records.timeout_paused():
                self._ending.call(partial(marker.table.mark, self.id))
                self._ending.deciding = marker
                self._commit_locally(marker)
                self._ending.deciding = None
            self._record_marker_commit(records, marker)
        elif state == COMMITTED:
            self._state = COMMITTED
        else:
            self._state = ABORTED
            why = "recovery has aborted it" if state == ABORTED else "the session in which it started has ended"
            raise TransactionAborted(f"the commit came too late: {why}", True)
        if operations:
            self._caller.view.saw(self.revision)

    def _propose(self, records: TransactionRecords, compares: Sequence[Command], operations: Sequence[Command]) -> str:
        """Propose the commit to the group, and return the resulting state of the transaction.

        If a database's local commit decides the outcome, the proposal is only an intent to commit. Otherwise it is the
        commit decision itself.
        """
        prepared = [branch.key for branch in self.of(RECOVERABLE)]
        arguments = compares, operations, self.id, prepared, self._intent
        try:
            reply = self._caller.write(commands.commit, arguments, self._timeout)
        except CoordError as error:
            if not isinstance(error, OutcomeUnknown):
                self._state = ABORTED
            raise
        if reply[0] in (replies.NOT_ALLOWED, replies.STALE) and not self._intent:
            # Only this copy of the command was rejected. Another member may have forwarded an earlier copy.
            state, self.revision = records.resolve(self.id)
            if state == COMMITTED:
                return state
            if state != ABORTED:
                raise OutcomeUnknown("the session that started the transaction has ended")
        if reply[0] != replies.OK:
            self._state, self._blocking_intent = ABORTED, replies.intent_in(reply)
            outcome(reply, self._caller.view.config)
        self.revision = reply[fields.OK_REVISION]
        return str(reply[fields.OK_STATE])

    def _commit_locally(self, branch: Branch) -> None:
        """Commit the one database whose local commit decides the whole transaction."""
        self._state = _UNKNOWN
        try:
            self._ending.call(branch.participant.tpc_commit)
        except TransactionAborted, HeuristicMixed:
            self._state = ABORTED
            raise
        self._state = COMMITTED

    def _record_marker_commit(self, records: TransactionRecords, marker: Branch) -> None:
        try:
            state, self.revision = records.resolve(self.id, marker.key, True)
        except CoordError as error:
            _log.warning("Transaction %s has committed, but the config map will be updated later: %s", self.id, error)
            return
        self._intent = ""
        if state == ABORTED:
            self._state = ABORTED
            raise HeuristicMixed(self.id, (marker.name,), "it was aborted manually while this database was committing")

    def end(self) -> None:
        """Finish the branches whose outcome is known, and release the connections. May raise HeuristicMixed."""
        ending = self._ending
        try:
            ending.end(
                learn_outcome=self._learn_outcome, finish=self._finish, report=self._notify_group, release=self._release
            )
            if ending.is_interrupted and self.is_known and self._state != _UNKNOWN:
                ending.interruption.run(self._await_notification)
            if self._state == COMMITTED:
                ending.run_commit_hooks()
        finally:
            if self._mixed is not None:
                if isinstance(ending.interruption.error, Exception | None):
                    raise self._mixed
                _log.error("%s", self._mixed)  # an exit must propagate unchanged
            ending.interruption.reraise()

    def _learn_outcome(self) -> None:
        """Get the group's decision as recovery does, which aborts the transaction unless it has committed."""
        if self._state != _UNKNOWN or not self.is_known:
            return
        with ignoring(Exception):  # the warning about unfinished branches reports the consequence
            records = TransactionRecords(self._caller, RESOLVE_SECONDS)
            marker = next(iter(self.of(MARKABLE)), None)
            if marker is None:
                state = records.resolve(self.id)[0]
            else:
                with records.timeout_paused():
                    self._ending.finish_branch(marker, self._finish)
                if not self._ending.is_finished(marker):
                    return  # the connection could still see its own uncommitted marker
                state = marker.finish(records, records.status(self.id))
            if state in (COMMITTED, ABORTED):
                self._state = state
                self._ending.deciding = None

    def _await_notification(self) -> None:
        """Wait until the group has released the transaction's keys and locks, because the process may exit next."""
        with suppress(CoordError):
            self.ledger.settle(self.ledger.loop.clock() + RESOLVE_SECONDS)

    def _release(self, branch: Branch) -> None:
        self._attempt(branch, partial(branch.participant.release, self._state == COMMITTED))

    def _finish(self, branch: Branch) -> bool:
        participant, guarantee = branch.participant, branch.guarantee
        if self._state != COMMITTED:
            if self._state == _UNKNOWN and guarantee == RECOVERABLE:
                return False
            rolled_back = self._attempt(branch, participant.tpc_rollback)
            if rolled_back and self._blocking_intent and guarantee == MARKABLE:
                self._attempt(branch, partial(self._resolve_blocking_intent, branch))
            return rolled_back
        if not self.is_known or guarantee == MARKABLE:
            return False
        done = False
        try:
            done = self._attempt(branch, participant.tpc_commit)
        finally:
            if not done and guarantee == BEST_EFFORT:
                self._record_mixed(
                    HeuristicMixed(self.id, (branch.name,), "it has committed, but a best-effort commit failed")
                )
                self._attempt(branch, participant.tpc_rollback)  # or its next commit would include these changes
        return done

    def _record_mixed(self, mixed: HeuristicMixed) -> None:
        """Save the error `mixed` so that it can be raised later.

        It is merged with any earlier HeuristicMixed error, so that the result names all participants that may be
        inconsistent.
        """
        if self._mixed is not None:
            names = dict.fromkeys((*self._mixed.participants, *mixed.participants))
            mixed = HeuristicMixed(self.id, tuple(names), mixed.why)
        self._mixed = mixed

    def _resolve_blocking_intent(self, marker: Branch) -> None:
        """Resolve the unfinished transaction that blocked this commit, if its recovery is overdue.

        Leaving this to the periodic recovery is not enough: blocked transactions could starve it by taking SQLite's
        write lock one after another.
        """
        with suppress(CoordError):
            records = TransactionRecords(self._caller, _CLEAR_SECONDS)
            status = records.status(self._blocking_intent)
            if is_due(status, self._caller.options.transaction_grace):
                marker.finish(records, status)

    def _notify_group(self) -> None:
        if not self._has_notified:
            self._send_outcome()
            self._has_notified = True

    def _send_outcome(self) -> None:
        if self._state == _UNKNOWN and self.is_known:
            self.ledger.send(commands.resolve, self.id)
            self.ledger.mark_in_doubt(self.id)
            return
        if self._intent:
            self.ledger.send(commands.resolve, self.id, self._intent, self._state == COMMITTED)
        counted = "mixed" if self._mixed else "in_doubt" if self._state == _UNKNOWN else self._state
        committed = self.of(RECOVERABLE) if self._state == COMMITTED else []
        finished = [branch.key for branch in committed if self._ending.is_finished(branch)]
        immediately = self._pins and bool(finished)
        self.ledger.close(self.id, finished, known=self.is_known, outcome=counted, immediately=immediately)

    def _attempt(self, branch: Branch, step: Callable[[], None]) -> bool:
        try:
            self._ending.call(step)
        except HeuristicMixed as error:
            self._record_mixed(error)
        except Exception as error:
            reraise_interrupt(error)
            _log.warning(
                "Transaction %s is %s, but finishing it at resource %r failed: %s",
                self.id,
                self._state,
                branch.name,
                repr(error),
            )
        else:
            return True
        return False
