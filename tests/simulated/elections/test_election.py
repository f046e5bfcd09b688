"""The election API: campaigning, leading, resigning and observing."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest

import coord
from coord._features.elections.election import Election
from coord._features.elections.leadership import Leader, Leadership
from coord._logs import logs
from coord.testing import Group
from support.waiting import MAX_WAIT

pytestmark = pytest.mark.quick

#: The default; `coord.testing` runs with defaults in virtual time.
TTL = coord.Options().session_ttl


@pytest.fixture
def group() -> Iterator[Group]:
    with Group(virtual=True) as made:
        yield made


def campaign(group: Group, *names: str, **options: Any) -> list[Election]:
    """Start a candidate in each of these members, and wait until the first is elected."""
    elections = [group[name].election("job", **options) for name in names]
    for election in elections:
        election.volunteer()
        group.wait_until(lambda: elections[0].is_leader, what="the first candidate to lead")
    return elections


def queue_length(group: Group, member: str = "a") -> int:
    return len(group[member]._caller.running_loop().engine.machine.locks.queue("election:job"))


# -- the handle


@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        ({"name": ""}, "election name"),
        ({"name": "n" * 247}, "election name"),
        ({"name": "j", "priority": 1001}, "priority"),
        ({"name": "j", "priority": True}, "priority"),
        ({"name": "j", "lock_delay": 61}, "lock_delay"),
        ({"name": "j", "stop_timeout": -1}, "stop_timeout"),
        ({"name": "j", "stop_timeout": float("nan")}, "stop_timeout"),
        ({"name": "j", "on_stuck": "panic"}, "on_stuck"),
        ({"name": "j", "value": "v" * 4096}, "value"),
    ],
)
def test_invalid_arguments_are_rejected_immediately(arguments: dict[str, Any], named: str) -> None:
    with pytest.raises(coord.ConfigurationError, match=named):
        coord.Node(registry=None).election(**arguments)


def test_a_name_is_a_str_and_may_be_long() -> None:
    node = coord.Node(registry=None)
    with pytest.raises(TypeError):
        node.election(b"job")
    assert node.election("n" * 246).name == "n" * 246
    with pytest.raises(ValueError, match="set"):
        node.election("job", value={1, 2})


def test_a_closed_election_cannot_be_used(group: Group) -> None:
    election = group["a"].election("job")
    assert election.close()
    assert election.close()
    for call in (election.volunteer, lambda: election.run(print), lambda: election.lead().__enter__()):
        with pytest.raises(coord.ClosedError):
            call()


# -- lead


def test_lead_enters_when_elected_and_resigns_at_the_end(group: Group) -> None:
    election = group["a"].election("job")
    with election.lead() as leadership:
        assert election.is_leader
        assert leadership.held()
        assert leadership.name == "job"
        assert 0 < leadership.remaining() < TTL
        assert group["b"].check_sequencer(leadership.sequencer)
        first = leadership.token
    assert not election.is_leader
    assert leadership.lost.is_set()
    assert election.leader() is None
    with pytest.raises(coord.LeadershipLost):
        _ = leadership.token
    with group["b"].election("job").lead() as other:
        assert other.token > first


def test_lead_times_out_and_leaves_no_request(group: Group) -> None:
    campaign(group, "a")
    started_at = group.now
    with pytest.raises(coord.LockTimeout, match="job"), group["b"].election("job").lead(timeout=2):
        pytest.fail("two leaders")
    assert started_at + 2 <= group.now < started_at + 3
    group.run(1.0)
    assert queue_length(group) == 0


def test_lead_raises_after_a_loss_unless_another_exception_is_propagating(group: Group) -> None:
    election = group["a"].election("job")

    def lead(then: Callable[[], object]) -> None:
        with election.lead() as leadership:
            group.lose_lock_now("a")
            group.run(0.1)
            assert leadership.lost.is_set()
            assert not election.is_leader
            then()

    with pytest.raises(coord.LeadershipLost, match="expired"):
        lead(lambda: None)
    with pytest.raises(ZeroDivisionError):
        lead(lambda: 1 / 0)


def test_two_candidates_of_one_process_exclude_each_other(group: Group) -> None:
    one, other = campaign(group, "a", "a")
    group.run(2.0)
    assert one.is_leader
    assert not other.is_leader
    one.resign()
    group.wait_until(lambda: other.is_leader)
    assert not one.is_leader


def test_a_candidate_cannot_be_entered_twice(group: Group) -> None:
    election = group["a"].election("job")
    with election.lead():
        with pytest.raises(coord.AlreadyHeld):
            election.run(print)
        with pytest.raises(coord.AlreadyHeld), election.lead():
            pytest.fail("entered twice")
        assert election.is_leader


def test_a_leadership_is_not_a_lock_but_can_be_released(group: Group) -> None:
    election = group["a"].election("job")
    election.volunteer()
    seen: list[Leadership] = []
    election.on_elected(lambda leadership: (yield seen.append(leadership)))
    group.wait_until(lambda: seen)
    with pytest.raises(TypeError):
        seen[0].downgrade()
    with pytest.raises(coord.ConfigurationError):
        group["a"].lock("election:job")
    seen[0].release()
    assert not election.is_leader
    assert election.leader() is None
    with pytest.raises(coord.NotHeld):
        seen[0].release()


# -- run


def test_run_propagates_the_result_or_exception_of_the_function(group: Group) -> None:
    election = group["a"].election("job")
    assert election.run(lambda leadership, x, y=0: (leadership.held(), x, y), 1, y=2) == (True, 1, 2)
    assert election.leader() is None
    with pytest.raises(ZeroDivisionError):
        election.run(lambda leadership: 1 / 0)
    assert election.leader() is None
    assert group["b"].election("job").run(lambda leadership: "next") == "next"


def test_run_campaigns_again_after_each_loss(group: Group) -> None:
    election = group["a"].election("job", lock_delay=0)
    tokens: list[int] = []

    def work(leadership: Leadership) -> str:
        tokens.append(leadership.token)
        if len(tokens) == 4:
            return "done"
        group.lose_lock_now("a")
        group.run(0.1)
        assert not leadership.held()
        if len(tokens) == 1:
            leadership.check()
        if len(tokens) == 2:
            raise ValueError("of no interest any more")
        return "lost"

    assert election.run(work) == "done"
    assert tokens == sorted(set(tokens))


def test_run_campaigns_again_if_the_leadership_is_too_short_for_the_function(group: Group) -> None:
    election, terms = group["a"].election("job"), []

    def work(leadership: Leadership) -> int:
        terms.append(leadership.token)
        if len(terms) == 1:
            leadership.check(min_remaining=1000.0)
        return len(terms)

    assert election.run(work) == 2
    assert terms[1] > terms[0]


def test_run_returns_none_when_closed_or_resigned_while_it_waits(group: Group) -> None:
    campaign(group, "a")
    for end in (Election.resign, Election.close):
        election = group["b"].election("job")
        group.after(5.0, end, election)
        assert election.run(lambda leadership: "led") is None
        group.run(1.0)
        assert queue_length(group) == 0


def test_run_raises_if_its_member_is_killed(group: Group) -> None:
    campaign(group, "a")
    group.after(5.0, group.kill, "b")
    with pytest.raises(coord.ClosedError, match="killed"):
        group["b"].election("job").run(lambda leadership: None)


# -- resign, priority


def test_resign_and_volunteer_again(group: Group) -> None:
    a, b = campaign(group, "a", "b")
    group.run(1.0)
    assert a.resign()
    assert not a.is_leader
    group.wait_until(lambda: b.is_leader)
    a.volunteer()
    a.volunteer()
    group.run(1.0)
    assert queue_length(group) == 1
    assert b.resign()
    group.wait_until(lambda: a.is_leader)


def test_resign_can_name_a_successor(group: Group) -> None:
    a, b, c = campaign(group, "a", "b", "c")
    group.wait_until(lambda: queue_length(group) == 2)
    assert a.resign(to="c")
    group.wait_until(lambda: c.is_leader)
    assert not b.is_leader
    assert c.resign(to="nobody")
    group.wait_until(lambda: b.is_leader)
    with pytest.raises(TypeError):
        b.resign(to=3)


def test_a_higher_priority_is_elected_first_but_does_not_preempt(group: Group) -> None:
    a, b = campaign(group, "a", "b")
    group.wait_until(lambda: queue_length(group) == 1)
    c = group["c"].election("job", priority=5)
    c.volunteer()
    group.wait_until(lambda: queue_length(group) == 2)
    group.run(5.0)
    assert a.is_leader
    a.resign()
    group.wait_until(lambda: c.is_leader)
    assert not b.is_leader


def test_a_changed_priority_applies_to_the_next_campaign(group: Group) -> None:
    a, b = campaign(group, "a", "b")
    group.wait_until(lambda: queue_length(group) == 1)
    c = group["c"].election("job")
    c.priority = 5
    c.volunteer()
    group.wait_until(lambda: queue_length(group) == 2)
    a.resign()
    group.wait_until(lambda: b.is_leader or c.is_leader)
    assert c.is_leader


# -- faults of the leader


@pytest.mark.parametrize(
    ("options", "least", "most"), [({}, 2 * TTL - 1, 2 * TTL + 5), ({"lock_delay": 0}, 0.0, TTL + 5)]
)
def test_when_a_leader_dies_another_is_elected(
    group: Group, options: dict[str, Any], least: float, most: float
) -> None:
    leader = next(name for name in group.names if name != group.leader().name)
    other = next(name for name in group.names if name != leader)
    dying, heir = campaign(group, leader, other, **options)
    group.run(1.0)
    died = group.now
    group.kill(leader)
    assert not dying.is_leader
    group.wait_until(lambda: heir.is_leader, timeout=60)
    assert least <= group.now - died <= most


def test_a_partitioned_leader_stops_before_another_starts(group: Group) -> None:
    a, b = campaign(group, "a", "b", lock_delay=0)
    leaderships = []
    a.on_revoked(lambda leadership, reason: leaderships.append(reason))
    group.wait_until(lambda: queue_length(group) == 1)
    group.partition(["a"])

    def two_lead() -> bool:
        return a.is_leader and b.is_leader

    group.wait_until(lambda: two_lead() or b.is_leader, timeout=60)
    assert not a.is_leader
    assert leaderships == ["suspended"]
    assert group["a"].election("job").leader() == a.leader(), "both handles must read the same stale replica"
    group.heal()
    group.run(15.0)
    assert b.is_leader
    assert not a.is_leader
    b.resign()
    group.wait_until(lambda: a.is_leader, what="the partitioned candidate to campaign again and lead")


def test_a_paused_leader_detects_the_loss_from_its_clock(group: Group) -> None:
    a, b = campaign(group, "a", "b", lock_delay=0)
    group.wait_until(lambda: queue_length(group) == 1)
    group.pause("a")
    group.wait_until(lambda: b.is_leader, timeout=60)
    assert not a.is_leader, "the lease must expire although the thread is paused"
    group.resume("a")
    group.run(15.0)
    assert b.is_leader
    assert not a.is_leader


def test_a_leadership_whose_lease_ran_out_does_not_come_back_with_the_session(group: Group) -> None:
    election = group["a"].election("job")
    seen: list[tuple[str, int]] = []
    election.on_elected(lambda leadership: (yield seen.append(("elected", leadership.token))))
    election.on_revoked(lambda leadership, reason: seen.append((reason, leadership._request.token)))
    election.volunteer()
    group.wait_until(lambda: election.is_leader)
    session = group["a"].session.id
    group.partition(["a"], ["b"], ["c"])
    group.run(TTL + 5)
    assert not election.is_leader
    group.heal()
    group.wait_until(lambda: election.is_leader)
    assert group["a"].session.id == session, "no member can expire a session without a quorum"
    group.run(1.0)
    (_, first), (_, also_first), (_, second) = seen
    assert [what for what, _ in seen] == ["elected", "suspended", "elected"]
    assert first == also_first < second


# -- who leads


def test_a_call_that_outlasts_a_resignation_is_not_blamed_for_keeping_the_lock(
    group: Group, caplog: pytest.LogCaptureFixture
) -> None:
    election, successor = campaign(group, "a", "b", stop_timeout=5)
    election.on_revoked(lambda: None)  # otherwise the lock is released before the call is monitored

    @group["a"].leader_only("job")
    def work() -> bool:
        election.resign()
        group.run(10)
        return successor.is_leader

    assert work()
    logs.flush(MAX_WAIT)
    assert "no other candidate can lead" not in caplog.text


def test_all_members_see_the_value_that_a_leader_publishes(group: Group) -> None:
    (election,) = campaign(group, "a", value={"at": "10.0.0.1"})
    for name in group.names:
        leader = group.wait_until(group[name].election("job").leader)
        assert (leader.name, leader.value) == ("a", {"at": "10.0.0.1"})
        assert leader.token > 0
        assert 0 <= leader.since <= group.now
    election.resign()
    with election.lead() as leadership:
        leadership.update_value([1, None])
        assert leadership.value == [1, None]
        leadership.value.append("mine")
        assert leadership.value == [1, None]
        group.wait_until(lambda: (found := group["c"].election("job").leader()) and found.value == [1, None])
        with pytest.raises(coord.QuotaExceeded):
            leadership.update_value("v" * 4096)
        with pytest.raises(ValueError, match="tuple"):
            leadership.update_value((1, 2))
    with pytest.raises(coord.LeadershipLost):
        leadership.update_value("late")


def test_a_value_that_times_out_may_still_be_published(group: Group) -> None:
    group["a"].default_timeout = 1
    with group["a"].election("job", value="old").lead() as leadership:
        group.partition(["a"])
        with pytest.raises(coord.OutcomeUnknown, match="may or may not have been published"):
            leadership.update_value("new")
        group.heal()
        group.wait_until(lambda: (found := group["c"].election("job").leader()) and found.value == "new")


def test_a_value_is_not_published_if_the_group_has_already_ended_the_term(group: Group) -> None:
    member = group.followers()[0]
    with suppress(coord.LeadershipLost), member.election("job", value="old").lead() as leadership:
        group.partition([member])
        group.lose_lock_now(member)
        group.heal()
        with pytest.raises(coord.LeadershipLost, match="lost before its value was changed"):
            leadership.update_value("new")
    assert leadership.value == "old"


def test_an_observation_reports_every_leader_and_every_vacancy(group: Group) -> None:
    with group["c"].election("job").observe() as observation:
        assert next(observation) is None
        a, b = campaign(group, "a", "b")
        found = next(observation)
        assert found is not None
        assert found.name == "a"
        group.wait_until(lambda: queue_length(group) == 1)
        group.lose_lock_now("a")
        assert next(observation) is None, "there must be no leader during the lock-delay"
        found = next(observation)
        assert found is not None
        assert found.name == "b"
        a.close()
        # A candidate that does not lead leaves the queue in the background.
        group.wait_until(lambda: queue_length(group) == 0)
        b.close()
        assert next(observation) is None
    with pytest.raises(StopIteration):
        next(observation)


def test_a_slow_observer_gets_the_newest_leader(group: Group) -> None:
    election = group["a"].election("job")
    observation = group["b"].election("job").observe()
    group.run(0.1)
    for number in range(5):
        with election.lead() as leadership:
            leadership.update_value(number)
            group.run(0.1)
            last = leadership.token
    with election.lead() as leadership:
        leadership.update_value("newest")
        group.run(0.1)
        found = next(observation)
        assert found is not None
        assert found.value == "newest"
        assert found.token == leadership.token > last
        observation.close()


def test_a_callback_observes_and_may_raise(group: Group) -> None:
    seen: list[Leader | None] = []

    def poll(leader: Leader | None) -> None:
        seen.append(leader)
        if leader is None:
            raise ValueError("logged")

    observation = group["b"].election("job").observe(poll)
    with pytest.raises(TypeError):
        next(observation)
    assert group.wait_until(lambda: seen) == [None]
    (election,) = campaign(group, "a")
    group.wait_until(lambda: len(seen) == 2)
    other = group["c"].election("job")
    other.volunteer()
    group.wait_until(lambda: queue_length(group, "b") == 1)
    other.close()
    group.wait_until(lambda: queue_length(group, "b") == 0)
    assert len(seen) == 2, "a change of the queue must not call the observer"
    election.resign()
    group.wait_until(lambda: len(seen) == 3)
    assert [leader and leader.name for leader in seen] == [None, "a", None]
    observation.close()
    election.volunteer()
    group.run(2.0)
    assert election.is_leader
    assert len(seen) == 3


def test_an_observation_raises_if_its_member_is_killed(group: Group) -> None:
    observation = group["b"].election("job").observe()
    assert next(observation) is None
    group.after(3.0, group.kill, "b")
    with pytest.raises(coord.ClosedError, match="killed"):
        next(observation)


def test_an_abandoned_observation_is_released(group: Group) -> None:
    election = group["a"].election("job")
    watchers = group["a"]._caller.running_loop().engine.own.watchers
    for _ in election.observe():
        break
    group.run(0.1)
    with election.lead():
        group.run(0.1)
    assert watchers == []


def test_an_observation_learns_from_a_snapshot_too() -> None:
    """A partitioned member catches up from a snapshot, and never receives the entry of the election."""
    with Group(virtual=True, options=coord.Options(snapshot_entries=20)) as group:
        leader = group.leader()
        other, away = (name for name in group.names if name != leader.name)
        observation = group[away].election("job").observe()
        assert next(observation) is None
        replica = group[away]._caller.running_loop().engine
        group.partition([away])
        election = group[other].election("job")
        election.volunteer()
        for number in range(100):
            leader.config["key"] = number
        group.wait_until(
            lambda: leader._caller.running_loop().engine.core.log.first_index > replica.machine.applied_index + 1
        )
        group.heal()
        found = next(observation)
        assert found is not None
        assert found.name == other
        assert replica.core.log.base > 0, "the member caught up from the log, not from a snapshot"


# -- functions


def test_leader_only_runs_where_the_leader_is(group: Group) -> None:
    ran: list[str] = []

    def on(name: str) -> Callable[[str], str | None]:
        @group[name].leader_only("job")
        def job(what: str) -> str:
            ran.append(name)
            return what

        return job

    jobs = {name: on(name) for name in group.names}
    for _ in range(2):
        assert sorted((jobs[name]("x") for name in group.names), key=bool) == [None, None, "x"]
    assert len(ran) == 2
    leader = group["a"].election("job").leader()
    assert leader is not None
    assert ran == [leader.name] * 2


def test_leader_only_accepts_any_candidate_of_the_process_and_can_raise(group: Group) -> None:
    job = group["a"].leader_only("job", otherwise="raise")(lambda: "ran")
    with group["a"].election("job").lead():
        assert job() == "ran"
    election = group["a"].election("job")
    election.volunteer()
    group.run(0.1)
    assert job() == "ran"
    election.resign()
    with pytest.raises(coord.NotHeld, match="job"):
        job()
    group.run(2.0)
    with pytest.raises(coord.NotHeld):
        job()
    assert election.leader() is None, "calling the function must not restart a resigned candidate"


def test_leader_only_passes_the_leadership_to_a_function_that_asks_for_it(group: Group) -> None:
    @group["a"].leader_only("job")
    def job(what: str, *, leadership: Leadership | None = None) -> tuple[str, int]:
        assert leadership is not None
        return what, leadership.token

    with group["a"].election("job").lead() as leadership:
        assert job("x") == ("x", leadership.token)


def test_leader_only_is_for_plain_functions(group: Group) -> None:
    async def coroutine() -> None:
        """Never awaited."""

    def generator() -> Iterator[int]:
        yield 1

    for fn in (coroutine, generator, "text"):
        with pytest.raises(TypeError):
            group["a"].leader_only("job")(fn)
    with pytest.raises(coord.ConfigurationError):
        group["a"].leader_only("job", otherwise="wait")

    @group["a"].leader_only("job")
    def named() -> None:
        """Keeps its name."""

    assert (named.__name__, named.__doc__) == ("named", "Keeps its name.")
    group["a"].stop()
    with pytest.raises(coord.ClosedError):
        named()


def test_the_function_of_on_leader_runs_in_one_process(group: Group) -> None:
    ran: list[str] = []
    for name in ("a", "b"):

        @group[name].on_leader
        def record(leadership: Leadership, name: str = name):
            ran.append(name)
            yield

        assert callable(record)
    group.run(1.0)
    assert ran in (["a"], ["b"])


def test_a_failed_member_does_not_log_that_its_campaign_will_be_retried(
    group: Group, caplog: pytest.LogCaptureFixture
) -> None:
    campaign(group, "a", "b")
    group.wait_until(lambda: queue_length(group, "b") == 1, what="the second candidate to wait")
    engine = group["b"]._caller.running_loop().engine
    group._runtime.processes["b"].disk.fail("sync", 1)
    group["a"].config.put_async("k", 1)  # the outcome does not matter, and is unknown if "b" leads
    group.wait_until(lambda: isinstance(engine.failure, coord.StorageError), what="the disk error to stop the member")
    group.run(5.0)
    logs.flush(MAX_WAIT)
    assert "Input/output error" in caplog.text
    assert "will be retried" not in caplog.text
