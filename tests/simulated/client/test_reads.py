"""A client's reads never go back and are as fresh as `age()` and `max_age` promise, whatever it caches."""

from functools import partial

import pytest

from coord._client.remote.caches import Caches
from coord._client.remote.connection import MemberConnection
from coord._consensus.machine import commands
from coord._consensus.wire.client_messages import WatchUpdate
from coord._features.calls.remote_view import RemoteReader
from coord._features.config import reads
from coord._member.clients.renewals import Renewals
from coord._member.freshness import Freshness
from coord.testing.hardware import address_of
from coord.testing.network import between
from simulated.client.reads import BEYOND_MAX_AGE, GOES_BACK, NOT_CURRENT, TOO_OLD, ReadSimulation, read_under_faults
from simulated.client.simulation import NAMES
from support.rewrite import Edit, rewritten
from support.slow import seed_parameters


@pytest.mark.parametrize("seed", seed_parameters(1, 2))
def test_reads_under_faults(seed):
    sim = read_under_faults(seed, seconds=20)
    assert min(sim.outcomes["cached"], sim.outcomes["asked"], sim.current_reads) > 20, sim.outcomes


def steady(*caches):
    """Return a simulation and its one reader, which is attached to a follower, with some keys in its caches."""
    sim = ReadSimulation(0, [caches], rough=False)
    (reader,) = sim.readers
    sim.run(1)
    reader.client.remote.connection.go_to(
        next(name for name in NAMES if name != reader.client.remote.connection.leader)
    )
    for key in ("p/a", "p/b/x", "q/a", "r"):
        sim.put(key)
    sim.run(1)
    return sim, reader


def starve(reader, prefix):
    """From now on, drop the changes for the cache of `prefix`, and only those."""
    subscriptions = reader.client.remote.subscriptions
    on_changes = subscriptions.on_changes
    cache = next(cache for cache in reader.config._caller.view.caches._caches if cache.prefix == prefix)

    def filtered(message: WatchUpdate) -> None:
        if message.number != cache.subscription.number:
            on_changes(message)

    subscriptions.on_changes = filtered


@pytest.mark.parametrize("caches", [["p/"], ["p/", "q/"]])
def test_a_cache_serves_an_outage_that_follows_a_read_of_other_keys(caches):
    sim, reader = steady(*caches)
    cached = reader.config["p/a"]
    sim.put("q/a")
    sim.run(0.03)
    reader.config["q/a"]
    sim.run(0.03)
    sim.cut(between([reader.client.name], NAMES))
    assert reader.config.get("p/a", timeout=1) == cached


def cache_without_changes(max_age=None):
    sim, reader = steady("p/")
    starve(reader, "p/")
    sim.put("p/a")
    sim.run(2)
    sim.read(reader, "p/a", max_age=max_age)


def cache_without_changes_and_max_age():
    cache_without_changes(max_age=1.0)


def nested_caches():
    sim, reader = steady("p/b/", "p/")
    starve(reader, "p/b/")
    sim.put("p/b/x")
    sim.run(0.1)
    sim.read(reader, "p/", whole_prefix=True)
    sim.read(reader, "p/b/x")


def two_caches():
    sim, reader = steady("p/", "q/")
    starve(reader, "p/")
    sim.put("p/a")
    sim.put("q/a")
    sim.run(0.1)
    sim.read(reader, "q/a")
    sim.read(reader, "p/a")


def uncached_then_cached():
    sim, reader = steady("p/")
    starve(reader, "p/")
    sim.put("p/a")
    sim.put("r")
    sim.run(0.1)
    sim.read(reader, "r")
    sim.read(reader, "p/a")


def absent_then_cached():
    sim, reader = steady("p/")
    sim.read(reader, "r")
    starve(reader, "p/")
    sim.put("p/a")
    sim.alive()[0].propose(commands.delete_prefix, ("r",), lambda reply: None)
    sim.run(0.2)
    sim.read(reader, "r")
    sim.read(reader, "p/a")


def paused_client():
    """The client pauses while the responses to its pings wait in its socket."""
    sim, reader = steady()
    client, remote = reader.client, reader.client.remote
    sim.put("r")
    assert sim.run_until(lambda: remote.connection._pings, sim.timeline.now + 1)
    client.pause(1.5)
    sim.run(0.1)
    isolate_member(sim, reader)
    sim.run(1.5)
    sim.read(reader, "r")


def paused_member():
    """The member pauses while the response to its renewal waits in its socket."""
    sim, reader = steady()
    attached = reader.client.remote.connection.member_name
    freshness = sim.processes[attached].replica.freshness
    assert sim.run_until(lambda: freshness._sent, sim.timeline.now + 1)
    sim.pause(attached, 0.4)
    sim.run(0.15)
    isolate_member(sim, reader)
    sim.run(0.5)
    sim.read(reader, "r")


def isolate_member(sim, reader, name=""):
    """Partition the client's attached member, or the member `name`, from the other members, which then write."""
    name = name or reader.client.remote.connection.member_name
    sim.cut(between([name], NAMES))
    sim.put("r", member=reader.client.remote.connection.leader)


def move_to_a_member_that_is_behind():
    sim, reader = steady()
    remote = reader.client.remote
    (behind,) = set(NAMES) - {remote.connection.member_name, remote.connection.leader}
    isolate_member(sim, reader, behind)
    sim.run(1)
    remote.connection._detach("for the test", first=address_of(behind))
    reader.client.schedule_iteration()
    sim.read(reader, "r")


SCENARIOS = (
    *(cache_without_changes, cache_without_changes_and_max_age, nested_caches, two_caches, uncached_then_cached),
    *(absent_then_cached, paused_client, paused_member, move_to_a_member_that_is_behind),
)


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_scenario(scenario):
    scenario()


def random_faults(first_seed=0):
    for seed in range(first_seed, 20):
        read_under_faults(seed)


MUTANTS = {
    "a default read uses the member's copy": (
        (random_faults,),
        NOT_CURRENT,
        Edit(reads, "consistencies", "yield True", "yield linearizable"),
    ),
    "a cached read does not raise the floor": (
        (two_caches,),
        GOES_BACK,
        Edit(RemoteReader, "_record_read", "self._view.caches.saw(mirror.changed_at)", "pass"),
    ),
    "an uncached read does not raise the floor": (
        (uncached_then_cached,),
        GOES_BACK,
        Edit(RemoteReader, "get", "self._view.caches.saw(row[2])", "pass"),
    ),
    "caches ignore the floor": (
        (random_faults,),
        GOES_BACK,
        Edit(Caches, "copy_of", "max(revision, self._floor.value)", "revision"),
    ),
    "an absent key leaves no doubt": (
        (absent_then_cached,),
        GOES_BACK,
        Edit(RemoteReader, "get", "self._view.caches.doubt()", "pass"),
    ),
    "a cache is as fresh as the member": (
        (random_faults, cache_without_changes),
        TOO_OLD,
        Edit(Caches, "_confirmed", "cache.age.expect(revision,", "cache.age.expect(-1,"),
    ),
    "max_age is checked at the member, and the cache is read": (
        (partial(random_faults, 3), cache_without_changes_and_max_age),
        BEYOND_MAX_AGE,
        Edit(RemoteReader, "refresh", "max(self._min_index, revision)", "self._min_index"),
    ),
    "a client counts from the arrival of the answer": (
        (paused_client,),
        TOO_OLD,
        Edit(MemberConnection, "_record_age", "sent_at - age", "self._owner.now - age"),
    ),
    "a follower counts from the arrival of the answer": (
        (paused_member,),
        TOO_OLD,
        Edit(Freshness, "renewal_answered", "message.index, sent_at", "message.index, self._replica.now"),
    ),
    "the next member may be older than the age": (
        (move_to_a_member_that_is_behind,),
        TOO_OLD,
        Edit(MemberConnection, "confirm", "self._owner.seen.raise_to(revision)", "pass"),
    ),
    "a renewal has an age although the map has changed": (
        (cache_without_changes,),
        TOO_OLD,
        Edit(Renewals, "_notify_clients", "client.pinged_revision >= self._replica.machine.store.revision", "True"),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_the_mutant_is_caught(name):
    scenarios, failure, edit = MUTANTS[name]
    for scenario in scenarios:
        with rewritten([edit]), pytest.raises(AssertionError, match=failure.replace("()", "..")):
            scenario()


def test_caches_are_read_again_after_reads_of_other_keys():
    sim, reader = steady("p/", "q/")
    for key in ("q/a", "r"):
        sim.put(key)
        sim.run(0.05)
        sim.read(reader, key)
        sim.read(reader, "p/a")
        sim.run(0.05)
        sim.outcomes.clear()
        sim.read(reader, "p/a")
        assert sim.outcomes == {"cached": 1}


def test_max_age_succeeds_on_a_healthy_group_and_an_idle_client_sends_no_pings():
    sim, reader = steady("p/")
    pings = reader.client.remote.connection._ping_number
    for number in range(30):
        sim.run(0.07)
        sim.read(reader, "p/a", max_age=(1.0, 0.1)[number % 2])
    assert sim.outcomes.keys() == {"cached", "asked"}
    assert reader.client.remote.connection._ping_number == pings
