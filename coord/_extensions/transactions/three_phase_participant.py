"""The participant's side of a three-phase commit.

Transaction coordinators send work to this member. This module runs the work, and later commits or rolls back the
branches.
"""

import re
from collections.abc import Mapping
from contextlib import ExitStack
from functools import partial
from typing import Any

from coord._client.loop import Loop
from coord._consensus.machine.transaction_table import FORGOTTEN, UNDECIDED
from coord._consensus.machine.values import decode_value
from coord._consensus.paxos.three_phase import ABORT, COMMIT, VOTED_NO
from coord._extensions.transactions.participants.adapt import Mode, adapt
from coord._extensions.transactions.participants.base import RECOVERABLE
from coord._extensions.transactions.participants.driver_errors import is_transient_for_participant
from coord._extensions.transactions.records import TransactionStatus
from coord._extensions.transactions.recovery import Branch, connected
from coord._extensions.transactions.resource import Resource
from coord._features.usage.callbacks import check_result
from coord._logs.logs import Log
from coord._member.replica import member_of
from coord._text.passwords import without_passwords
from coord.errors import ConfigurationError, TransactionAborted

_log = Log("coord.transactions")

ID = re.compile(r"3pc-[0-9a-f]{24}")
BLOCKED = "blocked"
#: The maximum number of transactions that run concurrently. Others wait, and are aborted if they wait too long.
_WORKERS = 4


def branch_id(loop: Loop, id: str) -> str:
    """Return a branch ID that is unique to this member, because two members may use the same database."""
    return f"{id}-{member_of(loop).identity.incarnation:016x}"


def require_recoverable(branch: Branch) -> None:
    if branch.guarantee != RECOVERABLE:
        raise ConfigurationError(
            f"Resource {branch.name!r} has the guarantee {branch.guarantee!r}. Three-phase commit needs a durable "
            "prepare, which only a recoverable resource supports."
        )


def is_retryable(error: Exception) -> bool:
    return error.retryable if isinstance(error, TransactionAborted) else is_transient_for_participant(error)


def status_at(loop: Loop, id: str) -> TransactionStatus:
    """Return this member's view of a three-phase commit. Thread-safe."""
    paxos = member_of(loop).registers.paxos
    record = paxos.commits.records.get(id) if paxos is not None else None
    phase = paxos.commits.outcome(id) if paxos is not None else None
    state = phase.decode() if phase is not None and phase in (COMMIT, ABORT) else UNDECIDED if phase else FORGOTTEN
    if paxos is None or record is None:
        return TransactionStatus(id, state)
    owner, age = paxos.context.names.get(record.participants[0], ""), loop.clock() - record.since
    return TransactionStatus(id, BLOCKED if record.blocked else state, owner, age, pending=record.pending)


def unfinished_at(loop: Loop) -> list[TransactionStatus]:
    paxos = member_of(loop).registers.paxos
    return [status_at(loop, record.id) for record in (paxos.commits.unfinished() if paxos is not None else ())]


class ThreePhaseParticipant:
    """Implements `coord._consensus.paxos.commit_protocol.Resources`.

    Its threads start with the first three-phase commit.
    """

    def __init__(self, loop: Loop, resources: Mapping[tuple[str, Mode], Resource]) -> None:
        self._loop, self._resources, self._registers = loop, resources, member_of(loop).registers
        #: The number of transactions queued on each worker. A separate thread finishes transactions, because the
        #: workers may be waiting for rows that those transactions have locked.
        self._workers = {loop.executor("3pc-work"): 0 for _ in range(_WORKERS)}
        self._finisher = loop.executor("3pc-finish")
        self._decided: dict[str, bool] = {}
        self._finishing = False
        self._started = loop.clock()

    # On the loop's thread.

    def prepare(self, id: str, work: bytes) -> None:
        worker = min(self._workers, key=self._workers.__getitem__)
        self._workers[worker] += 1

        def vote(branches: tuple[str, ...], refusal: str) -> None:
            self._workers[worker] -= 1
            self._registers.start().commits.vote(id, branches, refusal)

        worker.run(lambda: self._loop.post(partial(vote, *self._work(id, work))))

    def finish_branches(self, id: str, committed: bool) -> None:
        self._decided[id] = committed
        self._finish_next()

    def _finish_next(self) -> None:
        if self._decided and not self._finishing and self._loop.running:
            decided, self._decided, self._finishing = self._decided, {}, True
            self._finisher.run(lambda: self._loop.post(partial(self._finished, decided, self._finish(decided))))

    def _finished(self, decided: dict[str, bool], branches: tuple[str, ...]) -> None:
        for id in decided:
            self._registers.start().commits.finished(id, branches)
        self._finishing = False
        self._finish_next()

    # On the other threads.

    def _work(self, id: str, work: bytes) -> tuple[tuple[str, ...], str]:
        """Run and prepare the requested work. Return the prepared branches, or the reason for voting to abort."""
        if not self._loop.running or status_at(self._loop, id).state != UNDECIDED:
            return (), "it came too late"
        try:
            calls: Any = decode_value(work)
            with ExitStack() as stack:
                branches = [self._begin(stack, id, name, arguments) for name, arguments in calls.items()]
                for branch in branches:
                    branch.participant.tpc_prepare()
        except Exception as error:
            outcome = "failed" if is_retryable(error) else VOTED_NO
            return (), without_passwords(f"member {self._loop.name!r} {outcome}: {error!r}")
        return tuple(branch.key for branch in branches), ""

    def _begin(self, stack: ExitStack, id: str, name: str, arguments: list[Any]) -> Branch:
        resource = next((one for one in list(self._resources.values()) if one.name == name and one.work), None)
        if resource is None or resource.work is None:
            raise ConfigurationError(f"no work is registered for {name!r}")
        connection = stack.enter_context(resource.connection())
        branch = Branch(name, adapt(connection, resource.mode))
        require_recoverable(branch)
        stack.callback(branch.participant.release, False)
        branch.participant.tpc_begin(branch.xid(branch_id(self._loop, id)))
        for argument in arguments:
            check_result(resource.work(connection, argument), "transactions.register(work=...)")
        return branch

    def _finish(self, decided: dict[str, bool]) -> tuple[str, ...]:
        """Commit or roll back the branches of the `decided` transactions.

        Returns the resources that have no unfinished branches left for these transactions.
        """
        clean = []
        for resource in list(self._resources.values()):
            try:
                with connected(resource) as branch:
                    own = {branch_id(self._loop, id) for id in decided if branch.guarantee == RECOVERABLE}
                    for gtrid in sorted({*own, *branch.prepared()}):
                        if (committed := decided.get(gtrid.rpartition("-")[0])) is not None:
                            participant = branch.participant
                            (participant.tpc_commit if committed else participant.tpc_rollback)(branch.xid(gtrid))
                    clean.append(branch.key)
            except Exception as error:
                _log.warning(
                    "%s: Cannot finish the branches of %r now: %s. Retrying.",
                    self._loop.name,
                    resource.name,
                    repr(error),
                )
        return tuple(clean)

    def recover(self, branch: Branch, prepared: list[str]) -> list[str]:
        """Finish this member's prepared branches that have no pending record. Return the branches whose outcome is
        unknown.

        Either the member never voted for such a branch, or a database failover has lost its commit.
        """
        unknown = []
        for gtrid in prepared:
            id = gtrid.rpartition("-")[0]
            if gtrid != branch_id(self._loop, id):
                continue
            status = status_at(self._loop, id)
            if status.state == COMMIT.decode() and branch.key not in status.pending:
                branch.participant.tpc_commit(branch.xid(gtrid))
            elif status.state == FORGOTTEN and self._may_have_forgotten(branch.age(gtrid)):
                unknown.append(gtrid)
            elif status.state in (ABORT.decode(), FORGOTTEN):
                branch.participant.tpc_rollback(branch.xid(gtrid))
        return unknown

    def _may_have_forgotten(self, age: float | None) -> bool:
        """Return whether a branch is so old that this member may have forgotten its outcome. This uses the same clock
        margin as `CommitHistory.covers`. A branch of unknown age is presumed to be recent."""
        paxos = self._registers.paxos
        horizon = max(self._started, paxos.commits.horizon) if paxos is not None else self._started
        return age is not None and 2 * age >= self._loop.clock() - horizon
