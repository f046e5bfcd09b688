"""A member's view of its group: the local copy, and the operations that need Raft or Paxos."""

from collections.abc import Callable, Sequence
from functools import cached_property, partial

from coord._client.view import Answered, ConsensusView, Later, timeout_error
from coord._concurrency.threads import copy_error
from coord._consensus.machine import transaction_rows
from coord._consensus.machine.commands import HANDED_OVER
from coord._consensus.paxos.operations import UNSENT, RegisterCall
from coord._durations import deadline_after, time_left
from coord._features.calls.local_view import LocalView
from coord._features.running import lost_terms
from coord._member import queries
from coord._member.membership_requests import MembershipRequest
from coord._member.replica import Replica, member_of
from coord._reporting.group_facts import GroupFacts
from coord._reporting.member_problems import why_no_commit
from coord.errors import CoordError, IdentityError, MembershipError, OutcomeUnknown, Unavailable


class MemberView(LocalView, ConsensusView):
    """Implements `GroupView` on a member."""

    @cached_property
    def copy(self) -> Replica:
        return member_of(self._loop)

    @property
    def is_sole_copy(self) -> bool:
        copy = self.copy
        core, machine = copy.core, copy.machine
        # The membership is the newest in the log, so it lists a new member before that member can commit anything.
        return (
            len(core.membership.members) == 1
            and (leading := core.leading) is not None
            and leading.term_start <= machine.applied_index >= core.history.latest_index
            and machine.move.stage != HANDED_OVER
        )

    def stem(self, session: int, timeout: float) -> str | None:
        return queries.transaction_stem(self.copy, session, self.copy.identity.group_number)[0]

    def transaction(self, id: str, timeout: float) -> transaction_rows.Row:
        return self._confirmed(lambda: queries.transaction(self.copy, id), timeout)

    def transactions(self, after: str, timeout: float) -> Sequence[transaction_rows.Row]:
        return self._confirmed(lambda: queries.unfinished_transactions(self.copy, after), timeout)

    def _confirmed[T](self, read: Callable[[], T], timeout: float) -> T:
        deadline = deadline_after(self._loop.clock(), timeout)
        self._caller.confirm_reads(timeout)
        found: T = self._loop.call(read, time_left(deadline, self._loop.clock()))
        return found

    def await_decision(self, id: str, deadline: float) -> bool:
        return bool(lost_terms.when(self._loop, lambda: queries.is_decided(self.copy, id) or None, deadline))

    def operate(self, kind: int, key: str, value: bytes, number: int, deadline: float) -> tuple[Answered | None, Later]:
        loop = self._loop
        loop.check()
        waiter = loop.waiter()
        call = RegisterCall(kind, key, waiter.done, value, number, deadline)

        def later(until: float) -> Answered | None:
            if waiter.answer is None:
                lost_terms.wait(loop, waiter, until - loop.clock())
            answer: Answered | None = waiter.answer
            return answer

        try:
            loop.post(partial(self.copy.registers.add, call))
            return later(deadline) or ((UNSENT, 0, b"", 0) if call.claim() else waiter.answer), later
        except BaseException:
            call.claim()
            raise

    def leader(self) -> str | None:
        return self.copy.core.leader

    def history(self, timeout: float | None) -> list[tuple[float | None, int, str, str]]:
        return self.copy.leaders.ago()

    def transfer(self, to: str | None, timeout: float | None) -> None:
        loop, replica = self._loop, self.copy
        deadline = self._caller.shared_deadline(loop, timeout)
        problem = loop.call(lambda: replica.transfer(to), time_left(deadline, loop.clock()))
        if problem:
            raise Unavailable(
                f"Raft leadership was not handed over: {problem}. The current Raft leader is {replica.core.leader}.",
                leader=replica.core.leader,
            )
        failure = loop.when(replica.handed_over, deadline)
        if failure is None:
            failure = "the transfer timed out"
        if failure:
            raise Unavailable(f"Raft leadership was not handed over: {failure}", leader=replica.core.leader)

    def change(self, kind: str, name: str, address: str, learner: bool, force: bool, timeout: float | None) -> None:
        loop, membership_requests = self._loop, self.copy.membership_requests
        deadline = self._caller.shared_deadline(loop, timeout)
        waiter = loop.waiter()
        request = MembershipRequest(kind, name, address, learner, force, waiter.done)
        loop.call(partial(membership_requests.begin, request), time_left(deadline, loop.clock()))
        try:
            answered = lost_terms.wait(loop, waiter, deadline - loop.clock())
        except BaseException:
            loop.post(partial(membership_requests.abandon, request))
            raise
        if not answered:
            loop.post(partial(membership_requests.abandon, request))
            raise _membership_timeout_error(request, self.leader())
        if waiter.answer is not None:
            raise copy_error(waiter.answer)

    def no_answer(self, unsent: bool, seconds: float) -> CoordError:
        replica, name = self.copy, self._caller.name
        leader = replica.core.leader
        if unsent and replica.refusals.reason and leader is None:
            return IdentityError(f"{name!r} is {replica.refusals.reason}")
        return timeout_error(unsent, seconds, self.why_no_answer(), leader)

    def group_facts(self, timeout: float) -> GroupFacts:
        facts: GroupFacts = self._loop.call(self.copy.status.poll_facts, timeout)
        return facts

    def why_no_answer(self) -> str:
        name = self._caller.name
        facts = self.copy.status.facts()
        leader = facts["leader"]
        if why := why_no_commit(facts) or facts["why_no_leader"]:
            return why
        if leader == name:
            return f"{name!r} is the Raft leader, but no majority of its group has responded"
        return f"Raft leader {leader!r} has not answered"


def _membership_timeout_error(request: MembershipRequest, leader: str | None) -> CoordError:
    """Return the exception for a timed-out membership change. Its type depends on how far the change progressed."""
    what = f"to {request.kind} {request.name!r}"
    if not request.sent and not request.reason:
        return Unavailable(
            f"The request {what} could not reach a Raft leader in time, so nothing was changed. It is safe to retry."
        )
    if request.answered and not request.started:
        return MembershipError(f"unable {what} before the timeout: {request.reason}; nothing was changed")
    return OutcomeUnknown(
        f"the request {what} timed out and may or may not have taken effect. Check members() before retrying.",
        leader=leader,
    )
