"""Keys and holds with a TTL under clock drift and faults, and mutants that these tests must catch."""

import random
from contextlib import contextmanager, suppress
from unittest.mock import patch

import pytest

import coord
from coord._client.lease import HoldLease
from coord._client.lock_requests import LockRequests
from coord._consensus.machine import key_commands
from coord._consensus.machine.config_store import ConfigStore
from coord._consensus.machine.hold_ttls import HoldTtls
from coord._consensus.machine.lock_table import LockTable
from coord._consensus.raft import leader
from coord._features.locks.hold_state import HoldState
from coord.testing import Group
from support.rewrite import Edit, rewritten
from support.slow import seed_parameters

pytestmark = pytest.mark.quick

#: Sessions outlast every fault, so only the TTL ends a hold.
OPTIONS = coord.Options(session_ttl=60.0)
TTLS = (0.5, 1.0, 3.0, 8.0)
SEEDS = seed_parameters(2, 12)
DRIFT = OPTIONS.clock_drift


@pytest.fixture
def group():
    with Group(virtual=True, options=OPTIONS) as made:
        made.run(5)
        yield made


@contextmanager
def drifting(seed, options=OPTIONS):
    group = Group(virtual=True, seed=seed, options=options)
    for clock, rate in zip(group._runtime.simulation.clocks.values(), (1 - DRIFT, 1 + DRIFT, 1 + DRIFT), strict=True):
        clock.rate = rate
    with group:
        group.run(5)
        yield group


def faults(group, rng, started=lambda node: None):
    """Inject 12 random faults in sequence, and yield three times during each."""
    for _ in range(12):
        one, other = rng.sample(group.names, 2)
        group.delay, group.loss = rng.choice((0.001, 0.001, 0.05, 0.2)), rng.choice((0, 0, 0.2))
        fault = rng.choice(("none", "kill", "pause", "partition", "cut"))
        if fault != "none":
            getattr(group, fault)(*((one, other) if fault == "cut" else (one,)))
        for _ in range(3):
            yield
            group.run(rng.choice((0.01, 0.3, 1.0, 3.0)))
        group.heal()
        if fault == "pause":
            group.resume(one)
        elif fault == "kill":
            started(group.restart(one))


def overlaps(seed):
    """Return, for each grant, whether an earlier hold was still valid when the first member applied the grant."""
    rng, holds, found, grant = random.Random(seed), [], {}, LockTable.grant

    def checked(*arguments):
        hold = grant(*arguments)
        found.setdefault(hold.token, any(earlier.held() for earlier in holds))
        return hold

    def elected(leadership):
        holds.append(leadership)
        found[max(found)] |= leadership.held() and leadership.token < max(found)

    def campaign(node):
        node.default_timeout = rng.choice((0.01, 2.0))  # the short timeout makes renewals pile up
        election = node.election("e", ttl=rng.choice(TTLS), lock_delay=0)
        election.on_elected(elected)
        election.volunteer()

    with patch.object(LockTable, "grant", checked), drifting(seed) as group:
        for node in group.running:
            campaign(node)
        for _ in faults(group, rng, campaign):
            for hold in holds[-1:]:
                with suppress(coord.LeadershipLost, coord.OutcomeUnknown):
                    hold.renew(rng.choice((None, *TTLS)))
        group.delay, group.loss, before = 0.001, 0, len(holds)
        group.wait_until(lambda: len(holds) >= before + 3, 120, "three more grants")
    return list(found.values())


def early_ends(seed):
    """Return, for each expired key, whether it expired too early."""
    rng, ends, found, take_due = random.Random(seed), {}, {}, ConfigStore.take_due

    def checked(*arguments):
        keys = take_due(*arguments)
        for key in keys:
            found.setdefault(key, group.now < ends[key])
        return keys

    with patch.object(ConfigStore, "take_due", checked), drifting(seed, coord.Options()) as group:
        for number, _ in enumerate(faults(group, rng)):
            config, key, (first, second) = rng.choice(group.running).config, str(number), rng.sample(TTLS, 2)
            with suppress(coord.Unavailable, coord.OutcomeUnknown, coord.Conflict):
                ends[key] = group.now + first / (1 + DRIFT)
                config.put(key, 1, ttl=first, timeout=1)
                if number % 2:
                    end = group.now + second / (1 + DRIFT)
                    ends[key] = min(ends[key], end)
                    config.renew(key, second, timeout=1)
                    ends[key] = end
        group.delay, group.loss = 0.001, 0
        group.wait_until(lambda: not any(node.config for node in group.running), 120, "all keys to expire")
    return list(found.values())


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("checker", [overlaps, early_ends])
def test_nothing_expires_in_the_group_while_its_owner_relies_on_it(checker, seed):
    assert set(checker(seed)) == {False}


MUTANTS = {
    "a shorter ttl counts when acknowledged": (
        overlaps,
        HoldLease,
        "send",
        "min(self.until, renewal.until)",
        "self.until",
    ),
    "a longer ttl counts when sent": (overlaps, HoldLease, "send", "min(self.until, renewal.until)", "renewal.until"),
    "counted from the answer": (
        overlaps,
        LockRequests,
        "_renewed",
        "lease.answered(renewal,",
        "lease.answered(lease.send(renewal.ttl, self._context.now),",
    ),
    "counted from the notification of the grant": (
        overlaps,
        LockRequests,
        "_notify_granted",
        "if own is None or",
        "if own.answered(own.send(own.ttl, now), True) or",
    ),
    "clocks run alike": (overlaps, HoldLease, "_next", " * (1 - 2 * self._drift) - min(0.25, ttl / 40)", ""),
    "held() waits for the timer": (overlaps, HoldState, "is_held", "now < request.until", "True"),
    "the group ignores renewals": (overlaps, HoldTtls, "renew", "<= sequence", "== sequence"),
    "a key's renewal only shortens": (early_ends, key_commands, "renew", "TIME_MAX", "row[5]"),
    "a new leader counts from long ago": (
        early_ends,
        leader,
        "lead",
        "core.log.last_time), core.now",
        "core.log.last_time), core.led_since",
    ),
}

#: Where the search for a catching seed starts.
FIRST_SEEDS = {
    "a shorter ttl counts when acknowledged": 35,
    "a longer ttl counts when sent": 1,
    "counted from the notification of the grant": 1,
}


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_is_caught(name):
    checker, *edit = MUTANTS[name]
    with rewritten([Edit(*edit)]):
        # The timing of any message affects which seeds catch a mutant, so the search continues after the first seed.
        assert any(any(checker(seed)) for seed in range(FIRST_SEEDS.get(name, 0), 200))


@pytest.mark.parametrize("outage", ["all down", "all apart"])
def test_a_ttl_does_not_count_down_without_a_leader(group, outage):
    group.leader().config.put("k", 1, ttl=30)
    group.run(10)
    if outage == "all apart":
        group.partition(*group.names)
        group.run(100)
        group.heal()
    else:
        for name in group.names:
            group.kill(name)
        group.run(86_400)
        for name in group.names:
            group.restart(name)
    config = group.leader().config
    left = config.entry("k", linearizable=True).expires
    assert 19.5 < left <= 30
    group.run(left - 0.2)
    assert "k" in config
    group.run(0.4)
    assert "k" not in config


def test_a_linearizable_listing_is_never_stale(group):
    old = group.leader()
    old.config["k"] = 1
    group.partition([old])
    revision = group.leader().config.put("k", 2)
    with pytest.raises(coord.Unavailable):
        old.config.entries(linearizable=True)
    group.heal()
    assert [entry.revision for entry in old.config.entries(linearizable=True)] == [revision]


def test_renewals_keep_a_lock_across_leaders_and_the_next_gets_a_whole_ttl(group):
    one, other = group.followers()
    hold = one.lock("l", ttl=5).acquire()
    group.kill(group.leader())
    for _ in range(10):
        group.run(2)
        hold.renew()
    renewed = group.now
    assert other.lock("l", ttl=2).acquire(timeout=60).remaining() > 1.8
    assert group.now - renewed == pytest.approx(5 + 5, abs=0.2), "the wait must be the TTL plus an equal lock-delay"


@pytest.mark.parametrize("first", [None, 1000])
def test_a_partitioned_holder_is_notified_in_time(group, first):
    node = group.followers()[0]
    hold = node.lock("l", ttl=first).acquire()
    hold.renew(2)
    group.partition([node])
    assert not hold.lost.wait(1.8)
    assert hold.lost.wait(0.2)


def test_a_late_renewal_does_not_extend_a_lost_hold(group):
    node = group.followers()[0]
    hold = node.lock("l", ttl=1).acquire()
    group.cut(group.leader(), node)
    with pytest.raises(coord.LockLost, match="ttl ran out"):
        hold.renew(1000)
    group.heal()
    assert group.leader().lock("l").acquire(timeout=10)
    assert not hold.held()


def test_work_that_does_not_renew_is_elected_again(group):
    election, reasons = group["a"].election("e", ttl=1), []
    election.on_revoked(lambda leadership, reason: reasons.append(reason))
    election.run(lambda leadership: reasons or leadership.stopping.wait(5))
    assert reasons == ["ttl", "resigned"]


def test_the_ttl_of_an_election_limits_its_default_lock_delay(group):
    lost, other = group.followers()
    first, second = lost.election("e", ttl=2), other.election("e", ttl=2)
    first.volunteer()
    group.wait_until(lambda: first.is_leader)
    elected = group.now
    second.volunteer()
    group.partition([lost])
    group.wait_until(lambda: second.is_leader, timeout=2 * OPTIONS.session_ttl)
    assert group.now - elected == pytest.approx(2 + 2, abs=0.5)


def test_the_decorator_takes_a_ttl(group):
    with pytest.raises(coord.LockLost, match="ttl ran out"):
        group["a"].locked("l", ttl=1)(group.run)(2)


def test_bad_ttls(group):
    node = group["a"]
    hold = node.lock("l").acquire()
    with pytest.raises(coord.ConfigurationError, match="has no ttl"):
        hold.renew()
    for ttl in (0, 0.01, True, "1", float("nan"), float("inf")):
        for call in (node.lock, node.election, lambda name, ttl: hold.renew(ttl)):
            with pytest.raises(coord.ConfigurationError, match="ttl="):
                call("x", ttl=ttl)


def test_a_downgrade_fails_if_the_group_has_already_ended_the_hold(group):
    member = group.followers()[0]
    hold = member.lock("l", ttl=30).acquire()
    group.partition([member])
    group.lose_lock_now(member)
    group.heal()
    assert hold.held()
    with pytest.raises(coord.NotHeld, match="lost before it was downgraded"):
        hold.downgrade()


def test_a_downgrade_has_an_unknown_outcome_if_its_member_stops(group):
    hold = group["a"].lock("l").acquire()
    group.partition(["a"])
    group.after(1, group.kill, "a")
    with pytest.raises(coord.OutcomeUnknown, match=r"in flight when coord stopped.*killed"):
        hold.downgrade()
