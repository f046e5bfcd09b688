"""Every public call that needs the group. `test_completeness.py` compares this list with the API.

A row runs on each API that has its first name, so most rows run once with `coord` and once with `coord.aio`.
"""

import inspect
import operator
from collections.abc import Callable
from dataclasses import dataclass

from real.events.scene import TTL, Scene

#: A member that no group has. The group rejects a change that names it.
UNKNOWN_MEMBER = "nobody"
#: The address for such a member, at which nothing is ever contacted.
NOWHERE = "ipc://nowhere"


@dataclass(frozen=True)
class Call:
    #: The members of the API that the row calls. A remark in parentheses distinguishes the rows of one member.
    label: str
    #: Makes the call. It takes `**t` if the call has a timeout, which an event may then pass.
    run: Callable
    #: Stores the data that the call needs. Any process could have done that.
    given: Callable[[Scene], object] | None = None
    #: An earlier call of the same process, without which this call is impossible.
    after: Callable[[Scene], object] | None = None
    #: A false result means that the call was refused or has timed out.
    is_true: bool = False
    #: A part of the error with which a healthy group answers.
    rejection: str = ""
    #: The feature in `conformance.entry_points.UNSUPPORTED` that the call needs.
    needs: str = ""

    @property
    def names(self) -> list[str]:
        return self.label.partition(" (")[0].split()

    @property
    def has_timeout(self) -> bool:
        return "t" in inspect.signature(self.run).parameters


def _needing(feature: str, *calls: Call) -> list[Call]:
    return [Call(**vars(call) | {"needs": feature}) for call in calls]


# fmt: off
CALLS = [
    Call("Coordinator.start", lambda s, **t: s.another().start(**t)),
    Call("Coordinator.__enter__ Coordinator.__exit__", lambda s: s.enter(s.another())),
    Call("Coordinator.stop", lambda s, **t: s.other.stop(**t), after=Scene.start_another),
    Call("Coordinator.wait", lambda s, **t: s.here.wait(t.get("timeout", 0.01))),
    Call("Coordinator.wait_ready", lambda s, **t: s.here.wait_ready(**t), is_true=True),
    Call("Coordinator.status", lambda s: s.here.status()),
    Call("Health.why_not_alive", lambda s: s.here.health().why_not_alive()),
    Call("Health.why_not_ready", lambda s: s.here.health().why_not_ready()),
    Call("Health.why_not_raft_leader", lambda s: s.here.health().why_not_raft_leader()),
    Call("Health.report", lambda s: s.here.health().report()),
    Call("Health.problems", lambda s: s.here.health().problems()),

    Call("ConfigMap.get", lambda s, **t: s.config.get(s.name, **t)),
    Call("ConfigMap.get (linearizable)", lambda s, **t: s.config.get(s.name, linearizable=True, **t)),
    Call("ConfigMap.entry", lambda s, **t: s.config.entry(s.name, **t)),
    Call("ConfigMap.entries", lambda s, **t: s.config.entries(s.name, **t)),
    Call("ConfigMap.items", lambda s, **t: s.config.items(s.name, **t)),
    Call("ConfigMap.keys", lambda s, **t: s.config.keys(s.name, **t)),
    Call("ConfigMap.values", lambda s, **t: s.config.values(s.name, **t)),
    Call("ConfigMap.snapshot", lambda s: s.config.snapshot()),
    Call("ConfigMap.revision", lambda s: s.config.revision),
    Call("ConfigMap.age", lambda s: s.config.age()),
    Call("ConfigMap.__getitem__", lambda s: s.config[s.name], given=Scene.put),
    Call("ConfigMap.__contains__", lambda s: s.name in s.config),
    Call("ConfigMap.__iter__", lambda s: iter(s.config)),
    Call("ConfigMap.__len__", lambda s: len(s.config)),
    Call("ConfigMap.put", lambda s, **t: s.config.put(s.name, 1, **t)),
    Call("ConfigMap.put_async", lambda s, **t: s.config.put_async(s.name, 1, **t).result()),
    Call("ConfigMap.__setitem__", lambda s: operator.setitem(s.config, s.name, 1)),
    Call("ConfigMap.setdefault", lambda s: s.config.setdefault(s.name, 1), given=lambda s: s.config.delete(s.name)),
    Call("ConfigMap.update", lambda s, **t: s.config.update(s.name, lambda n: n + 1, default=0, **t)),
    Call("ConfigMap.renew", lambda s, **t: s.config.renew(s.name, TTL, **t), given=Scene.put),
    Call("ConfigMap.compare_and_set (an ephemeral key)", lambda s, **t: s.claim(**t)),
    Call("ConfigMap.compare_and_set_async",
         lambda s, **t: s.config.compare_and_set_async(s.name, 2, revision=s.revision, **t).result(), given=Scene.put),
    Call("ConfigMap.delete", lambda s, **t: s.config.delete(s.name, **t), given=Scene.put, is_true=True),
    Call("ConfigMap.delete_async", lambda s, **t: s.config.delete_async(s.name, **t).result(), given=Scene.put),
    Call("ConfigMap.delete_prefix", lambda s, **t: s.config.delete_prefix(s.name, **t), given=Scene.put),
    Call("ConfigMap.__delitem__", lambda s: operator.delitem(s.config, s.name), given=Scene.put),
    Call("ConfigMap.pop", lambda s: s.config.pop(s.name), given=Scene.put),
    Call("Transaction.commit", lambda s, **t: s.commit(s.config.transaction(**t))),
    Call("Transaction.__exit__", lambda s, **t: s.write_in(s.config.transaction(**t))),
    Call("ConfigMap.watch Watch.__enter__ Watch.__await__", lambda s: s.open(s.config.watch(s.name))),
    Call("ConfigMap.watch (with a callback)", lambda s: s.open(s.config.watch(s.name, callback=lambda event: None))),
    Call("Watch.__next__", lambda s: next(s.changes), after=Scene.watch),

    Call("Lock.acquire", lambda s, **t: s.acquire(**t), is_true=True),
    Call("Lock.acquire (not blocking)", lambda s: s.acquire(blocking=False), is_true=True),
    Call("Lock.__enter__ Lock.__exit__", lambda s, **t: s.enter(s.here.lock(s.name, **t))),
    Call("Lock.__enter__ (a semaphore)", lambda s, **t: s.enter(s.here.lock(s.name, permits=2, **t))),
    Call("Coordinator.locks", lambda s, **t: s.enter(s.here.locks(s.name, f"{s.name}/second", **t))),
    Call(
        "Coordinator.locks (re-entrant)",
        lambda s, **t: s.enter_twice(s.here.locks(s.name, f"{s.name}/second", reentrant=True, **t)),
    ),
    Call("Lock.__enter__ (re-entrant)", lambda s, **t: s.enter_twice(s.here.lock(s.name, reentrant=True, **t))),
    Call("Lock.release", lambda s: s.lock.release(), after=Scene.acquire),
    Call("Lock.locked", lambda s: s.lock.locked()),
    Call("Lock.describe", lambda s: s.lock.describe()),
    Call("Hold.release", lambda s: s.hold.release(), after=Scene.take_hold),
    Call("Hold.__exit__", lambda s: s.hold.__exit__(None, None, None), after=Scene.take_hold),
    Call("Hold.renew", lambda s: s.hold.renew(), after=Scene.take_hold),
    Call("Hold.downgrade", lambda s: s.hold.downgrade(), after=Scene.take_hold),
    Call("Coordinator.check_sequencer", lambda s, **t: s.here.check_sequencer(s.sequencer, **t), given=Scene.hold_once),
    Call("Coordinator.locked", lambda s, **t: s.here.locked(s.name, **t)(s.body())(), is_true=True),
    Call("Coordinator.locked (re-entrant)", lambda s, **t: s.call_twice(s.here.locked(s.name, reentrant=True, **t)),
         is_true=True),
    Call("Coordinator.locked (skipping)", lambda s: s.here.locked(s.name, on_busy="skip")(s.body())(), is_true=True),

    Call("Election.lead Lead.__enter__ Lead.__exit__", lambda s, **t: s.enter(s.election.lead(**t))),
    Call("Election.run", lambda s: s.election.run(lambda leadership: s.body()()), is_true=True),
    Call("Election.leader", lambda s: s.election.leader()),
    Call("Election.observe Observation.__enter__ Observation.__await__", lambda s: s.observe()),
    Call("Observation.__next__", lambda s: next(s.changes), after=Scene.observe),
    Call("Election.resign", lambda s: s.candidate.resign(), after=Scene.lead, is_true=True),
    Call("Election.close", lambda s: s.candidate.close(), after=Scene.lead),
    Call("Leadership.update_value", lambda s: s.leadership.update_value(1), after=Scene.enter_lead),
    Call("Coordinator.leader_only", lambda s: s.leader_only(), is_true=True),
    Call("Shards.owners", lambda s, **t: s.here.shards(s.name, count=1).owners(**t)),
    Call("Shards.close", lambda s: s.shards.close(), after=Scene.own_shard),

    Call("Coordinator.stop (a yielding on_leader function)",
         lambda s, **t: s.end_term(s.other.stop, **t), after=Scene.yield_on_leader, is_true=True),
    Call("Election.resign (a yielding function)",
         lambda s: s.end_term(s.candidate.resign), after=Scene.yield_on_elected, is_true=True),
    Call("Election.close (a yielding function)",
         lambda s: s.end_term(s.candidate.close), after=Scene.yield_on_elected, is_true=True),
    Call("Shards.close (a yielding function)",
         lambda s: s.end_term(s.shards.close), after=Scene.yield_on_assigned, is_true=True),

    Call("Job.__call__", lambda s, **t: s.once(**t)(), is_true=True),
    Call("Job.run", lambda s, **t: s.once(on_busy="wait", **t).run().outcome == "ran", is_true=True),
    Call("Job.trigger", lambda s, **t: s.schedule.trigger(again=True, **t)),
    Call("Job.pause", lambda s: s.once().pause()),
    Call("Job.resume", lambda s: s.once().resume()),
    Call("Job.last_success", lambda s: s.schedule.last_success()),
    Call("ScheduleSet.set", lambda s: s.add_item(), given=lambda s: s.schedules.remove("item")),
    Call("ScheduleSet.items", lambda s: s.schedules.items()),
    Call("ScheduleSet.remove", lambda s: s.schedules.remove("item"), given=Scene.add_item),
    Call("ScheduleSet.pause", lambda s: s.schedules.pause("item"), given=Scene.add_item),
    Call("ScheduleSet.resume", lambda s: s.schedules.resume("item"), given=Scene.add_item),
    Call("ScheduleSet.trigger", lambda s, **t: s.schedules.trigger("item", again=True, **t), given=Scene.add_item),

    Call("Barrier.create", lambda s, **t: s.barrier.create(**t), given=lambda s: s.barrier.remove(), is_true=True),
    Call("Barrier.remove", lambda s, **t: s.barrier.remove(**t), given=lambda s: s.barrier.create(), is_true=True),
    Call("Barrier.wait", lambda s, **t: s.barrier.wait(**t), is_true=True),
    Call("DoubleBarrier.enter", lambda s, **t: s.enter_round(**t), is_true=True),
    Call("DoubleBarrier.leave", lambda s, **t: s.round.leave(**t), after=Scene.enter_round, is_true=True),
    Call("Party.join", lambda s, **t: s.join(**t)),
    Call("Party.leave", lambda s, **t: s.party.leave(**t), after=Scene.join),
    Call("Party.__enter__ Party.__exit__", lambda s: s.enter(s.party)),
    Call("Party.members", lambda s, **t: s.party.members(**t)),
    Call("Party.__contains__", lambda s: "fixed" in s.party),
    Call("Party.__iter__", lambda s: iter(s.party)),
    Call("Party.__len__", lambda s: len(s.party)),
    Call("Party.watch", lambda s: s.open(s.party.watch(lambda members: None))),
    Call("Counter.add", lambda s, **t: s.counter.add(1, **t)),
    Call("Counter.__iadd__", lambda s: operator.iadd(s.counter, 1)),
    Call("Counter.get", lambda s, **t: s.counter.get(**t)),
    Call("Counter.value", lambda s: s.counter.value),

    Call("Coordinator.run_transaction",
         lambda s, **t: s.here.run_transaction(lambda tx: tx.put(s.name, 1), attempts=1, **t)),
    *_needing(
        "two-phase commit",
        Call("DistributedTransaction.enlist DistributedTransaction.__exit__", lambda s, **t: s.order(**t)),
        Call("DistributedTransaction.commit", lambda s: s.transaction.commit(), after=Scene.begin),
        Call("DistributedTransaction.rollback", lambda s: s.transaction.rollback(), after=Scene.begin),
        Call("Coordinator.run_transaction (with a database)",
             lambda s, **t: s.here.run_transaction(lambda tx: s.enlist(tx), attempts=1, **t)),
        Call("Transactions.in_doubt", lambda s, **t: s.here.transactions.in_doubt(**t)),
        Call("Transactions.status", lambda s, **t: s.here.transactions.status(s.id, **t), given=Scene.order),
        Call("Transactions.resolve", lambda s, **t: s.here.transactions.resolve(s.id, **t), given=Scene.order),
    ),
    *_needing(
        "registers",
        Call("Register.get", lambda s, **t: s.register.get(**t)),
        Call("Register.entry", lambda s, **t: s.register.entry(**t)),
        Call("Register.set", lambda s, **t: s.register.set(1, **t)),
        Call("Register.compare_and_set",
             lambda s, **t: s.register.compare_and_set(2, version=s.version, **t), given=Scene.set_register),
        Call("Register.update", lambda s, **t: s.register.update(lambda n: n + 1, default=0, **t)),
        Call("Register.increment", lambda s, **t: s.register.increment(**t)),
        Call("Register.delete", lambda s, **t: s.register.delete(**t), given=Scene.set_register, is_true=True),
        Call("Coordinator.registers", lambda s, **t: s.here.registers(s.name, **t)),
        Call("Coordinator.decide", lambda s, **t: s.here.decide(s.name, 1, **t), given=lambda s: s.here.forget(s.name)),
        Call("Coordinator.decided", lambda s, **t: s.here.decided(s.name, **t)),
        Call("Coordinator.forget", lambda s, **t: s.here.forget(s.name, **t), given=lambda s: s.here.decide(s.name, 1)),
    ),
    *_needing(
        "cluster",
        Call("Coordinator.members", lambda s: s.here.members()),
        Call("Cluster.members", lambda s: s.here.cluster.members()),
        Call("Cluster.leader", lambda s: s.here.cluster.leader()),
        Call("Cluster.history", lambda s, **t: s.here.cluster.history(**t)),
        Call("Cluster.end_session", lambda s, **t: s.here.cluster.end_session(1, **t)),
        # A real change would disturb the other rows. A rejected change takes the same path to the leader.
        Call("Cluster.add", lambda s, **t: s.here.cluster.add(s.member, NOWHERE, **t), rejection="already a member"),
        Call("Cluster.promote", lambda s, **t: s.here.cluster.promote(UNKNOWN_MEMBER, **t), rejection="not a member"),
        Call("Cluster.demote", lambda s, **t: s.here.cluster.demote(UNKNOWN_MEMBER, **t), rejection="not a member"),
        Call("Cluster.remove", lambda s, **t: s.here.cluster.remove(UNKNOWN_MEMBER, **t), rejection="not a member"),
        Call("Cluster.replace",
             lambda s, **t: s.here.cluster.replace(UNKNOWN_MEMBER, NOWHERE, **t), rejection="not a member"),
        Call("Cluster.transfer_leadership",
             lambda s, **t: s.here.cluster.transfer_leadership(UNKNOWN_MEMBER, **t), rejection="not a voter"),
    ),
]

#: Waits for another process, which outlast the default timeout even if the group is healthy.
WAITS_IN_VAIN = [
    Call("Barrier.wait", lambda s: s.barrier.wait(), given=lambda s: s.barrier.create(), is_true=True),
    Call("DoubleBarrier.enter", lambda s: s.here.double_barrier(s.name, 2).enter(), is_true=True),
    Call("DoubleBarrier.leave", lambda s: s.round.leave(), after=Scene.enter_with_partner, is_true=True),
]
# fmt: on
