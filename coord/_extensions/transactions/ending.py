"""Ends the local branches of a two-phase or three-phase commit, even after an interrupt.

A prepared branch keeps its rows and tables locked, and after a SIGTERM there may be no process left to recover it. An
interrupted commit therefore still finishes its branches. However, a database call cannot be given a timeout here:
some connections belong to their thread, and the application would get back a connection that is still in use. So the
transaction's ID is logged first, and a call that has been seen to hang is not repeated.
"""

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from enum import Enum, auto
from functools import partial

from coord._extensions.transactions.commit_hooks import run_commit_hooks
from coord._extensions.transactions.interruption import Interruption, as_interrupt
from coord._extensions.transactions.participants.base import RECOVERABLE
from coord._extensions.transactions.recovery import Branch
from coord._logs.logs import Log
from coord.errors import ClosedError

_log = Log("coord.transactions")

#: A database counts as hanging if a call has run for this many seconds when it is interrupted or fails.
HANG_SECONDS = 0.5

_FINISHING = (
    "Transaction %s is finishing its branches at %s after an interrupt. If the process is killed first, they are left "
    "to recovery."
)
_UNFINISHED = (
    "Transaction %s was interrupted, and may be unfinished at %s. A prepared branch keeps its rows and tables locked "
    "until recovery finishes it. Keep or start a process that has called transactions.register() for each resource."
)

#: Commits or rolls back a branch according to the transaction's outcome, and returns whether it has done so.
type Finish = Callable[[Branch], bool]


class _Progress(Enum):
    #: Not prepared, so recovery cannot finish the branch.
    OPEN = auto()
    #: `tpc_prepare` has started, but has not returned. The branch may be open or prepared.
    PREPARING = auto()
    PREPARED = auto()
    #: An attempt to finish a possibly prepared branch has not succeeded yet. It can be repeated.
    UNCONFIRMED = auto()
    #: An attempt to finish an open branch has not succeeded yet. It must not be repeated.
    ATTEMPTED = auto()
    FINISHED = auto()


_MAYBE_PREPARED = _Progress.PREPARING, _Progress.PREPARED, _Progress.UNCONFIRMED
_UNTRIED = _Progress.OPEN, _Progress.PREPARING, _Progress.PREPARED


class Ending:
    """Tracks a transaction's branches from their prepare to their release.

    The protocol's steps are passed to each method. Storing them would create a reference cycle, which would keep the
    connections of a dropped transaction open.
    """

    def __init__(self, id: str, branches: Sequence[Branch], clock: Callable[[], float]) -> None:
        self._id = id
        self._branches = branches
        self._clock = clock
        self.interruption = Interruption()
        #: Whether a closing event loop has cancelled a call. Later calls still work.
        self.was_cancelled = False
        #: The branch whose local commit decides the transaction, while the result of that commit is unknown.
        self.deciding: Branch | None = None
        self._progress: dict[Branch, _Progress] = {}
        self._has_hung = False
        self._last_warning = ""

    @property
    def is_interrupted(self) -> bool:
        return self.interruption.error is not None or self.was_cancelled

    @property
    def _is_exit_from_hang(self) -> bool:
        """Whether Ctrl-C or a stop has interrupted a hanging database."""
        return self._has_hung and not isinstance(self.interruption.error, Exception | None)

    def is_finished(self, branch: Branch) -> bool:
        return self._progress_of(branch) is _Progress.FINISHED

    def call(self, step: Callable[[], object]) -> None:
        """Make a database call, and record whether it hangs."""
        started_at = self._clock()
        try:
            step()
        except BaseException as error:
            self._has_hung |= self._clock() - started_at >= HANG_SECONDS
            self.was_cancelled |= isinstance(error, ClosedError)
            if as_interrupt(error) is not None:
                self._announce()  # now, because the caller's cleanup may call a database
            raise

    def prepare(self, branch: Branch) -> None:
        if branch.guarantee != RECOVERABLE:
            self.call(branch.participant.tpc_prepare)
            return
        self._progress[branch] = _Progress.PREPARING
        self.call(branch.participant.tpc_prepare)
        self._progress[branch] = _Progress.PREPARED

    def finish_branch(self, branch: Branch, finish: Finish) -> None:
        can_repeat = self._progress_of(branch) in _MAYBE_PREPARED
        self._progress[branch] = _Progress.UNCONFIRMED if can_repeat else _Progress.ATTEMPTED
        if finish(branch):
            self._progress[branch] = _Progress.FINISHED

    def finish_branches(self, finish: Finish) -> None:
        """Make the first attempt to finish each branch."""
        for branch in self._branches:
            if self._progress_of(branch) in _UNTRIED:
                self.finish_branch(branch, finish)

    def end(
        self,
        *,
        learn_outcome: Callable[[], object],
        finish: Finish,
        report: Callable[[], object],
        release: Callable[[Branch], object],
    ) -> None:
        """Finish the branches, report the outcome and release the connections. The first interrupt is postponed.

        `learn_outcome` is called only after an interrupt.
        """
        with ExitStack() as cleanup:  # an interrupt in one step must not leak the other connections
            for branch in reversed(self._branches):
                cleanup.callback(self.interruption.run, partial(release, branch))
            cleanup.callback(report)
            if not self.is_interrupted:
                self.interruption.run(partial(self.finish_branches, finish))
            if self.is_interrupted:
                self.interruption.run(partial(self._finish_interrupted, learn_outcome, finish))

    def run_commit_hooks(self) -> None:
        """Run the commit hooks, unless an exit has interrupted a hanging database, which a hook may call again."""
        if not self._is_exit_from_hang:
            self.interruption.run(partial(run_commit_hooks, [branch.participant for branch in self._branches]))

    def _finish_interrupted(self, learn_outcome: Callable[[], object], finish: Finish) -> None:
        try:
            self._announce()
            was_finishing = not all(self._progress_of(branch) in _UNTRIED for branch in self._branches)
            # Once a branch has been finished without the outcome, only recovery may act on a commit.
            if not (self._has_hung or was_finishing):
                learn_outcome()
            # The other databases may hang in the same step, for example because they share a server.
            is_hurried = was_finishing and self._is_exit_from_hang
            for branch in self._branches:
                if self._is_due(branch, is_hurried):
                    self.finish_branch(branch, finish)
        finally:
            self._warn(_UNFINISHED)

    def _is_due(self, branch: Branch, is_hurried: bool) -> bool:
        """Return whether to finish `branch` after an interrupt.

        An open branch is finished even if a database hangs. Otherwise its changes would be lost after a commit, or
        become part of the connection's next transaction after an abort.
        """
        progress = self._progress_of(branch)
        if progress is _Progress.PREPARING and not getattr(branch.participant, "rolls_back_on_release", False):
            return True
        if progress is _Progress.PREPARED:
            return not is_hurried
        return progress is _Progress.OPEN or (progress in _MAYBE_PREPARED and not self._has_hung)

    def _announce(self) -> None:
        self._warn(_UNFINISHED if self._has_hung else _FINISHING)

    def _warn(self, message: str) -> None:
        names = [
            one.name for one in self._branches if self._progress_of(one) in _MAYBE_PREPARED or one is self.deciding
        ]
        if names and message != self._last_warning:
            _log.warning(message, self._id, ", ".join(map(repr, names)))
            self._last_warning = message

    def _progress_of(self, branch: Branch) -> _Progress:
        return self._progress.get(branch, _Progress.OPEN)
