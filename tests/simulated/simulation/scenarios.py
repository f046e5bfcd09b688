"""Scripted scenarios for past bugs and for situations that random faults rarely produce.

Unlike a seed, a scenario keeps its meaning when the code changes. No other faults are injected. A scenario raises if a
checker fails or the group does not recover.
"""

import random
from collections.abc import Callable
from typing import Any

from coord._client.watches import Watch
from coord._consensus.machine import commands
from coord._consensus.raft.batch import NOOP, Batch, encode_entry, make_batch
from coord._consensus.raft.core import Core, InitialState
from coord._consensus.raft.membership import membership_of
from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    Command,
    Heartbeat,
    HeartbeatResponse,
    Message,
    Persist,
    ReadOk,
    ReadRequest,
    ReadResponse,
    Send,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from coord._consensus.raft.roles import LEADER
from coord._consensus.raft.settings import RaftSettings
from coord._consensus.wire.peer_codec import encode
from coord._features.calls.local_view import begin_watch
from coord.errors import Compacted, OutcomeUnknown
from coord.testing.disk import DurableState
from coord.testing.hardware import Hardware
from coord.testing.network import NetworkConditions, between
from coord.testing.process import SimProcess
from simulated.simulation.knobs import Knobs
from simulated.simulation.rules import FlooredRead
from simulated.simulation.simulator import GroupSimulation

NAMES = {name: f"ipc://{name}" for name in "abc"}
#: More than twice the events of any scenario. A scenario that exceeds this is in an endless loop.
_EVENTS_MAX = 20_000


def quiet(lease_reads: bool = False, *, hold: bool = False, sync_time: float = 0.0, **knobs: Any) -> Knobs:
    return Knobs(
        options={"lease_reads": lease_reads},
        clients=0,
        chaos=0.0,
        conditions=NetworkConditions(hold=hold),
        hardware=Hardware(sync_time=sync_time, segment_bytes=16384),
        **knobs,
    )


def follower(*, damage: str = "") -> Core:
    return Core("c", 3, RaftSettings(), random.Random(1), InitialState(membership_of(NAMES), damage=damage), 0.0)


def batch(index: int, term: int) -> Batch:
    return make_batch(NOOP, term, index, 0, [encode_entry(b"")], 1)


def persists(told: list[Command]) -> list[Persist]:
    return [command for command in told if isinstance(command, Persist)]


def until(sim: GroupSimulation, holds: Callable[[], object], what: str, seconds: float = 60.0) -> None:
    """Run the simulation until `holds()` is true. Raise AssertionError if that takes more than `seconds`."""
    sim.run_until(lambda: holds() or sim.timeline.count > _EVENTS_MAX, sim.timeline.now + seconds)
    if not holds():
        raise AssertionError(f"timed out waiting until {what}")


def let_pass(sim: GroupSimulation, seconds: float) -> None:
    assert sim.timeline.run(sim.timeline.now + seconds, _EVENTS_MAX)


def leader_of(sim: GroupSimulation, *, newer_than: int = 0) -> SimProcess:
    """Return the leader of a term after `newer_than`, once it has committed an entry in that term."""

    def leading() -> list[SimProcess]:
        cores = [(process, process.replica.core) for process in sim.alive()]
        return [process for process, core in cores if core.is_established_leader and core.term > newer_than]

    until(sim, leading, f"a member leads a term after {newer_than}")
    return leading()[0]


def read(sim: GroupSimulation, process: SimProcess) -> list[Any]:
    """Start a linearizable read, and return a list to which its answer will be appended."""
    answers: list[Any] = []

    def done(answer: Any) -> None:
        sim.rules.answered(process, asked)
        answers.append(answer)

    asked = FlooredRead(done)
    asked.floor, asked.invoked = sim.truth.committed, sim.timeline.now
    process.read(asked)
    return answers


def come_and_gone(seed: int) -> None:
    """A follower receives entries, and the next leader's conflicting entries, in the same iteration.

    The replaced entries were never written, so the disk must not be asked to truncate them. It would treat that as
    corruption.
    """
    core, view = follower(), DurableState()
    core.step(1.0, "a", 1, Append(1, 0, 0, 0, 1, [batch(1, 1), batch(2, 1), batch(3, 1)]))
    core.step(1.0, "b", 2, Append(2, 1, 1, 0, 1, [batch(2, 2)]))
    (persist,) = persists(core.take())
    view.apply(persist)
    assert [(kept.first, kept.term) for kept in view.batches] == [(1, 1), (2, 2)]
    # Entries that were written must be truncated on disk, even if the conflict comes late in the iteration.
    core.step(1.1, "a", 1, Append(3, 2, 2, 0, 1, [batch(3, 3), batch(4, 3)]))
    core.step(1.1, "b", 2, Append(4, 3, 3, 0, 1, [batch(4, 4)]))
    core.step(1.1, "a", 1, Append(5, 1, 1, 0, 1, [batch(2, 5)]))
    (persist,) = persists(core.take())
    view.apply(persist)
    assert [(kept.first, kept.term) for kept in view.batches] == [(1, 1), (2, 5)]


def a_sync_overtaken_by_a_truncation(seed: int) -> None:
    """A sync completes for entries that a newer leader has replaced, while their replacements are not durable yet.

    The simulated disks complete both writes together, so this scenario drives the core directly.
    """
    core = follower()
    core.step(1.0, "a", 1, Append(1, 0, 0, 0, 1, [batch(1, 1), batch(2, 1)]))
    (first,) = persists(core.take())
    core.step(1.1, "b", 2, Append(2, 0, 0, 0, 1, [batch(1, 2), batch(2, 2)]))
    (second,) = persists(core.take())
    core.persisted(1.2, first.seq)
    assert core.log.persisted == 0, "entries count as durable before their sync"
    core.persisted(1.3, second.seq)
    assert core.log.persisted == 2


def a_damaged_member_promises_nothing(seed: int) -> None:
    """A member with a damaged log neither acknowledges nor votes.

    It may have lost a newer term, a vote or an entry. Its acknowledgements would let an old leader commit or confirm
    reads, and its vote could elect a leader that lacks committed entries.
    """
    core = follower(damage="entry 3 is corrupt")
    core.step(1.0, "a", 1, Append(1, 0, 0, 0, 1, [batch(1, 1)]))
    core.step(1.0, "a", 1, Heartbeat(1, 0, 2))
    core.step(9.0, "b", 2, VoteRequest(5, 9, 4))
    told = core.take()
    for persist in persists(told):
        core.persisted(9.1, persist.seq)
    told += core.take()
    said = [command.message for command in told if isinstance(command, Send)]
    assert not [message for message in said if isinstance(message, AppendResponse | HeartbeatResponse)]
    assert [message.granted for message in said if isinstance(message, VoteResponse)] == [False]


def longest_log_in_the_oldest_term(seed: int) -> None:
    """A partitioned leader has the longest log, and misses a newer term in which nothing was written.

    The only other live member knows that term but cannot win. The old leader must learn the term from the vote
    responses (pitfall 9).
    """
    sim = GroupSimulation(seed, quiet(sync_time=0.01))
    old = leader_of(sim)
    others = [name for name in sim.names if name != old.name]
    sim.network.cut(between([old.name], others))
    sim.write(old, 3)

    def elected() -> bool:
        return any(process.replica.core.role == LEADER for process in sim.alive() if process is not old)

    for _ in range(2):
        for name in others:
            sim.stay_dead.discard(name)
            sim.revive(name)
        until(sim, elected, "another member leads")
        sim.stay_dead.update(others)
        for name in others:
            # None of the new leader's entries has become durable or reached another member.
            sim.kill(name, power=True)
        let_pass(sim, 0.1)
    until(sim, lambda: old.replica.core.role != LEADER, "the old leader steps down")
    sim.network.heal()
    sim.stay_dead.discard(others[0])
    sim.revive(others[0])
    leader_of(sim, newer_than=old.replica.core.term)
    let_pass(sim, 5)


def late_word_to_take_over(seed: int) -> None:
    """A TimeoutNow arrives just as the leader aborts the transfer.

    The target does not know of the abort and wins the election, so the old leader must not treat its lease as valid
    (pitfall 32).
    """
    sim = GroupSimulation(seed, quiet(lease_reads=True, hold=True))
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    core = leader.replica.core
    target, third = (name for name in sim.names if name != leader.name)
    sim.network.cut([(leader.name, target)])
    assert sim.transfer(leader, target)
    transfer = core.leading.transfer_state
    assert transfer is not None and transfer.notified
    let_pass(sim, (transfer.deadline - leader.local()) - 0.02)
    sim.network.cut([*between([leader.name], [third]), (target, leader.name)])
    sim.network.restore([(leader.name, target)])
    other = leader_of(sim, newer_than=core.term)
    assert other.name == target and core.role == LEADER
    until(sim, lambda: core.leading is None or core.leading.transfer_state is None, "the transfer is aborted")
    answers = read(sim, leader)
    sim.network.heal()
    let_pass(sim, 5)
    assert answers == [None]


def rests_without_a_leader(seed: int) -> None:
    """A member whose writes are in flight to a dead leader must wait for the next leader without a busy loop.

    A busy loop would compete with the application for the GIL.
    """
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    process = next(other for other in sim.alive() if other is not leader)
    sim.write(process, 3)
    let_pass(sim, 0.0005)
    for name in sim.names:
        if name != process.name:
            sim.stay_dead.add(name)
            sim.kill(name)
    let_pass(sim, 10)
    before = sim.timeline.count
    let_pass(sim, 60)
    assert sim.timeline.count - before < 1000, f"{sim.timeline.count - before} events in an idle minute"


def falls_due_in_an_idle_group(seed: int) -> None:
    """A key expires in an idle group. That must take one loop iteration, not hundreds, and none while a new leader
    may not expire keys yet."""
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    for number in range(20):
        leader.propose(commands.put, (f"t{number}", b"x", False, 10**8 * (number + 1)), lambda reply: None)
    let_pass(sim, 0.05)
    before = sim.timeline.count
    let_pass(sim, 3)
    assert len(sim.truth.machine.store) == 0
    busy = sim.timeline.count - before
    assert busy < 1500, f"{busy} events"
    leader.propose(commands.put, ("late", b"x", False, 2 * 10**8), lambda reply: None)
    let_pass(sim, 0.05)
    sim.network.cut(between(sim.names, sim.names))
    let_pass(sim, 1)
    assert sim.timeline.count - before < busy + 1000


def a_watch_after_a_restart(seed: int) -> None:
    """A member starts from a snapshot. A watch that starts before any entry is applied gets each existing key once."""
    knobs = quiet()
    knobs.options["snapshot_entries"] = 5
    sim = GroupSimulation(seed, knobs)
    process = leader_of(sim)
    sim.write(process, 12)
    let_pass(sim, 1)
    sim.kill(process.name, power=False)
    sim.revive(process.name)
    process = sim.process(process.name)
    assert process.replica.machine.store.revision > 0
    watch = Watch("", conflate=False, timeout=None, decode=lambda change: change, notify=None, on_close=lambda w: None)
    begin_watch(process.replica, watch, None, True)
    leader = leader_of(sim)
    sim.write(leader, 1)
    let_pass(sim, 3)
    told = []
    while (change := watch.take()) is not None:
        told.append(change.revision)
    assert told == sorted(set(told)), f"revisions {told}"


def power_lost_after_a_lonely_mark(seed: int) -> None:
    """A segment ends with an unsynced mark, the next segment is started, and power is lost.

    The later records must not make the lost mark look like corruption.
    """
    sim = GroupSimulation(seed, quiet(sync_time=0.001))
    leader = leader_of(sim)
    sim.write(leader, 3)
    let_pass(sim, 1)
    # More than fits in what is left of the segment.
    sim.write(leader, 300)
    let_pass(sim, 0.5)
    for _ in range(3):
        for name in sim.names:
            sim.kill(name, power=True)
        until(sim, lambda: len(sim.alive()) == len(sim.names), "all members have restarted")
        leader = leader_of(sim)
        let_pass(sim, 1)
        sim.write(leader, 300)
        let_pass(sim, 0.004)


def late_word_when_the_lease_is_back(seed: int) -> None:
    """A TimeoutNow arrives so late that the leader's lease is valid again.

    The log has grown beyond the index in the message, so the target must ignore it (pitfall 32).
    """
    sim = GroupSimulation(seed, quiet(lease_reads=True))
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    core = leader.replica.core
    target = next(name for name in sim.names if name != leader.name)
    sim.network.cut([(leader.name, target)])
    word = TimeoutNow(core.term, core.log.last_index)
    assert sim.transfer(leader, target)
    until(sim, lambda: core.leading is None or core.leading.transfer_state is None, "the transfer is aborted")
    sim.network.heal()
    follower = sim.process(target).replica.core
    until(sim, lambda: core.lease_until() > leader.local(), "the lease is back")
    until(sim, lambda: follower.log.last_index == core.log.last_index, "the target has the whole log")
    sim.network.send(leader.name, target, encode(leader.replica.identity, target, word))
    let_pass(sim, 1.0)
    assert core.role == LEADER and not follower.term > core.term, "a stale TimeoutNow was obeyed"


def a_leader_whose_disk_hangs(seed: int) -> None:
    """The leader keeps sending heartbeats, so no follower campaigns. It must give up leadership itself (pitfall 45)."""
    sim = GroupSimulation(seed, quiet(sync_time=0.001))
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    sim.stall(leader.name, 100.0)
    sim.write(leader, 3)
    assert leader_of(sim, newer_than=leader.replica.core.term).name != leader.name


def a_question_gets_lost(seed: int) -> None:
    """A follower's read request is lost. The follower must retry it, even though no other read follows."""
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    asker = next(process for process in sim.alive() if process is not leader)
    sim.network.cut([(asker.name, leader.name)])
    answers = read(sim, asker)
    let_pass(sim, 0.1)
    sim.network.heal()
    let_pass(sim, 3.0)
    assert answers == [None], "a read is never answered"


def a_read_response_outlives_its_process(seed: int) -> None:
    """A follower restarts, and then receives the response to its previous process's read request (pitfall 31)."""
    rng = random.Random(seed)

    def start_and_read() -> tuple[Core, int]:
        core = Core("c", 3, RaftSettings(), rng, InitialState(membership_of(NAMES)), 0.0)
        core.step(1.0, "a", 1, Append(1, 0, 0, 0, 1, [batch(1, 1)]))
        for persist in persists(core.take()):
            core.persisted(1.0, persist.seq)
        core.read(1.0, 1)
        sent = [command.message for command in core.take() if isinstance(command, Send)]
        (request,) = (message for message in sent if isinstance(message, ReadRequest))
        return core, request.number

    def confirms(core: Core, number: int) -> bool:
        core.step(1.1, "a", 1, ReadResponse(1, number, 1))
        return any(isinstance(command, ReadOk) for command in core.take())

    _, earlier = start_and_read()
    core, own = start_and_read()
    assert not confirms(core, earlier), "a read is confirmed by a response that is older than the read"
    assert confirms(core, own), "a read is never answered"


def the_membership_changes_one_step_at_a_time(seed: int) -> None:
    """A leader learns the incarnations of two members, one after the other.

    It appends the second membership only after the first has committed (pitfall 22).
    """
    core = Core(
        "a", 7, RaftSettings(), random.Random(seed), InitialState(membership_of(dict.fromkeys("abcde", ""))), 0.0
    )

    def durable() -> None:
        for persist in persists(core.take()):
            core.persisted(core.now, persist.seq)

    def hears(sender: str, message: Message) -> None:
        core.step(core.now, sender, 1 + ord(sender), message)

    core.tick(9.0)
    for pre in (True, False):
        for voter in "bc":
            hears(voter, VoteResponse(1, True, pre))
        durable()
    assert core.role == LEADER
    core.propose(9.0, [encode_entry(b"")])
    durable()
    for index, foreign in ((1, "d"), (2, "e")):
        hears(foreign, HeartbeatResponse(1, 1, 0))
        for sender in "bc":
            hears(sender, AppendResponse(1, True, index, 1))
        durable()
    assert core.commit == 2 and core.history.latest_index == 3, f"{core.history.latest_index}, committed {core.commit}"


def a_session_comes_and_goes_within_a_snapshot(seed: int) -> None:
    """A member's session is opened, used for a write and expired without the member learning of it.

    A snapshot then skips all those entries. The caller must get an answer, and the member must be able to write again
    under the same leader.
    """
    knobs = quiet()
    knobs.options |= {"snapshot_entries": 10, "max_batch_bytes": 300, "session_ttl": 6.0}
    sim = GroupSimulation(seed, knobs)
    leader = leader_of(sim)
    let_pass(sim, 1)
    behind = next(name for name in sim.names if name != leader.name)
    others = [name for name in sim.names if name != behind]
    sim.stay_dead.add(behind)
    sim.kill(behind, power=False)
    # The member would have to name its old session to replace it, but it will not learn of that session.
    until(sim, lambda: not sim.truth.machine.session_of(behind), "the member's old session has ended")
    sim.stay_dead.discard(behind)
    sim.network.cut([(name, behind) for name in others if name != leader.name])
    sim.revive(behind)
    process = sim.process(behind)
    until(sim, lambda: process.replica.core.leader == leader.name, "the member follows the leader")
    # The leader still opens the member's session, but the member receives nothing more.
    sim.network.cut([(leader.name, behind)])
    replies: list[Any] = []
    process.propose(commands.put, ("k", b"1"), replies.append)
    until(sim, lambda: sim.truth.machine.store.get("k"), "the write has committed")
    sim.network.cut(between([behind], others))
    assert not process.replica.session_open and not replies
    for _ in range(40):
        sim.write(leader, 3)
        let_pass(sim, 0.25)
    assert not any(session.owner == behind for session in sim.truth.machine.sessions.values())
    term = leader.replica.core.term
    sim.network.heal()
    until(sim, lambda: process.replica.counters.snapshots_installed, "the member installs a snapshot")
    until(sim, lambda: replies, "the caller gets an answer")
    process.propose(commands.put, ("k", b"2"), replies.append)
    until(sim, lambda: len(replies) == 2, "the second write is answered")
    assert isinstance(replies[0], OutcomeUnknown) and replies[1][0] == 0
    assert leader.replica.core.term == term


def a_watch_ahead_of_its_member(seed: int) -> None:
    """A watch resumes on a lagging member, which then installs a snapshot.

    The snapshot skips both the put and the delete of a key, so its diff is empty. The watch must fail with `Compacted`
    instead of silently missing the delete.
    """
    knobs = quiet()
    knobs.options |= {"snapshot_entries": 10, "max_batch_bytes": 300}
    sim = GroupSimulation(seed, knobs)
    leader = leader_of(sim)
    let_pass(sim, 1)
    behind = next(name for name in sim.names if name != leader.name)
    sim.network.cut(between([behind], [name for name in sim.names if name != behind]))
    leader.propose(commands.put, ("k", b"there"), lambda reply: None)
    let_pass(sim, 0.5)
    known = leader.replica.machine.store.revision
    process = sim.process(behind)
    assert process.replica.machine.store.revision < known
    watch = Watch("k", conflate=False, timeout=None, decode=lambda change: change, notify=None, on_close=lambda w: None)
    begin_watch(process.replica, watch, known + 1, False)
    leader.propose(commands.delete, ("k",), lambda reply: None)
    for _ in range(20):
        sim.write(leader, 3)
        let_pass(sim, 0.2)
    sim.network.heal()
    until(sim, lambda: process.replica.counters.snapshots_installed, "the member installs a snapshot")
    let_pass(sim, 1)
    told = []
    try:
        while (change := watch.take()) is not None:
            told.append(change)
    except Compacted:
        return
    raise AssertionError(f"the watch delivered only {told}, although k was deleted")


def refusals_do_not_multiply(seed: int) -> None:
    """Appends to a lagging member are reordered, so many are rejected.

    A response to an older append must not start the next attempt, or each rejection would cost another window of
    appends.
    """
    knobs = quiet()
    knobs.conditions.in_order, knobs.conditions.jitter, knobs.conditions.delay = False, 0.05, 0.005
    knobs.options |= {"max_batch_bytes": 300, "max_append_bytes": 300, "max_inflight_messages": 64}
    sim = GroupSimulation(seed, knobs)
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    name = next(name for name in sim.names if name != leader.name)
    sim.network.cut(between([name], [other for other in sim.names if other != name]))
    for _ in range(100):
        sim.write(leader, 3)
        let_pass(sim, 0.01)
    let_pass(sim, 1.0)
    sim.network.heal()
    before, machine = sim.network.sent, sim.process(name).replica.machine
    until(sim, lambda: machine.applied_index == sim.truth.committed, "the member has caught up")
    sent = sim.network.sent - before
    assert sent < 2800, f"{sent} messages to bring a member up to date by about a hundred batches"


SCENARIOS = [
    a_session_comes_and_goes_within_a_snapshot,
    a_watch_ahead_of_its_member,
    come_and_gone,
    a_sync_overtaken_by_a_truncation,
    a_damaged_member_promises_nothing,
    longest_log_in_the_oldest_term,
    late_word_to_take_over,
    rests_without_a_leader,
    falls_due_in_an_idle_group,
    a_watch_after_a_restart,
    power_lost_after_a_lonely_mark,
    late_word_when_the_lease_is_back,
    a_leader_whose_disk_hangs,
    a_question_gets_lost,
    a_read_response_outlives_its_process,
    the_membership_changes_one_step_at_a_time,
    refusals_do_not_multiply,
]
