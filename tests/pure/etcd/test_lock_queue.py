"""The partial reads and the wake-up rule of locks on etcd, checked against the grant rule on whole locks."""

import itertools
import random
from base64 import b64decode
from functools import cache
from types import SimpleNamespace

import pytest

from coord._backends.etcd import lock_state
from coord._backends.etcd.kv import Pair
from coord._backends.etcd.layout import to_json
from coord._backends.etcd.lock_reads import read_for
from coord._backends.etcd.lock_state import DELAY, WAITING, WATCHED_MAX, LockClaim, LockState
from coord._backends.etcd.waiters import Waiters
from coord.errors import Unavailable

PREFIX = b"/lock/"


@pytest.fixture(autouse=True)
def decode_each_pair_once(monkeypatch):
    """Decoding the same JSON values at every step would take most of the time."""
    monkeypatch.setattr(lock_state, "_claim", cache(lock_state._claim))


class Lock:
    """The keys of one lock, with etcd's revisions and range reads."""

    def __init__(self, seed=0):
        self.random = random.Random(seed)
        self.pairs, self.revision, self.keys_read = {}, 1, 0

    def put(self, key, claim, ranked=True):
        self.revision += 1
        created = self.pairs[key].created if key in self.pairs else self.revision
        self.pairs[key] = Pair(
            key, claim.encode() if ranked else to_json(claim._asdict()), self.revision, created, 1, 0
        )

    def enqueue(self, ranked=True, **fields):
        fields = {"owner": str(self.random.random()), "session": self.revision, "request": self.revision, **fields}
        claim = LockClaim(**fields)
        self.put(claim.key(PREFIX, WAITING), claim, ranked)
        return claim

    def take(self, claim):
        slot = self.state().slot_for(claim)
        if slot >= 0:
            del self.pairs[claim.key(PREFIX, WAITING)]
            self.hold(claim._replace(slot=slot))

    def hold(self, claim):
        self.put(claim.held_key(PREFIX), claim)
        if claim.delay:
            self.put(claim.key(PREFIX, DELAY), claim)

    def state(self):
        return LockState(PREFIX, self.revision, self.pairs.values())

    def read_for(self, claim):
        own = self.pairs.get(claim.key(PREFIX, WAITING))
        return read_for(
            lambda spans: (self.revision, [*map(self._range, spans)]), PREFIX, claim, own.created if own else 0
        )

    def _range(self, span):
        start = b64decode(span["key"])
        end = b64decode(span["range_end"]) if "range_end" in span else start + b"\0"
        oldest, newest = int(span.get("min_create_revision", 0)), int(span.get("max_create_revision", self.revision))
        pairs = [pair for pair in self.pairs.values() if start <= pair.key < end and oldest <= pair.created <= newest]
        field = {"CREATE": "created", "VALUE": "value", None: "key"}[span.get("sort_target")]
        pairs.sort(key=lambda pair: getattr(pair, field), reverse=span.get("sort_order") == "DESCEND")
        pairs = pairs[: span.get("limit")]
        self.keys_read += len(pairs)
        return pairs


class RandomLock(Lock):
    """A lock that clients of this release and of older ones change at random."""

    def __init__(self, seed):
        super().__init__(seed)
        choice = self.random.choice
        self.permits = choice([1, 1, 1, 2, 3, WATCHED_MAX, WATCHED_MAX + 3])
        self.shares = choice([0, 0.5, 0.9]) if self.permits == 1 else 0
        self.priorities, self.ranked = choice([[0], [0, 0, 0, 1], [-1000, -1, 0, 1000]]), choice([1, 1, 0.7, 0])
        self.sessions = choice([5, 1000, 1000])
        for _ in range(choice([2, 6, 14])):
            self.arrive()

    def arrive(self):
        chance, choice = self.random.random, self.random.choice
        permits = self.permits + (chance() < 0.01)
        shared, session = permits == 1 and chance() < self.shares, self.random.randrange(self.sessions)
        fields = {"priority": choice(self.priorities), "delay": choice([0, 1])}
        self.enqueue(chance() < self.ranked, permits=permits, shared=shared, session=session, **fields)

    def step(self):
        state, choice = self.state(), self.random.choice
        action = choice(["arrive"] * 3 + ["take"] * 3 + ["delete"] * 2 + ["release", "name", "downgrade"])
        if action == "take" and state.queue:
            self.take(choice(list(state.queue.values())[:3]).claim)
        elif action == "delete" and self.pairs:  # A waiter leaves, a holder is lost, or a delay ends.
            del self.pairs[choice(list(self.pairs))]
        elif action == "name" and state.queue:
            claim, pair = choice(list(state.queue.values()))
            self.put(pair.key, claim._replace(named=self.revision))
        elif action in ("release", "downgrade") and state.holders:
            claim, pair = choice(list(state.holders.values()))
            del self.pairs[pair.key]
            self.pairs.pop(claim.key(PREFIX, DELAY), None)
            if action == "downgrade" and claim.permits == 1:
                self.hold(claim._replace(shared=True))
        else:
            self.arrive()


def test_a_partial_read_grants_the_same_slot_as_the_whole_lock():
    for seed in range(60):
        lock = RandomLock(seed)
        for _ in range(12):
            lock.step()
            whole, newcomer = lock.state(), LockClaim(permits=lock.permits, shared=bool(lock.shares))
            for claim in (newcomer, *(one.claim for one in whole.queue.values())):
                assert lock.read_for(claim).slot_for(claim) == whole.slot_for(claim), seed


def test_a_waiter_that_can_take_the_lock_has_been_woken():
    """Each waiter sleeps until a key that it watches changes. Others take the lock late or never, as if paused."""
    for seed in range(150):
        lock, sleeping = RandomLock(seed), {}
        for _ in range(25):
            lock.step()
            whole, runnable = lock.state(), []
            for claim, _ in whole.queue.values():
                if not all(lock.pairs.get(pair.key) == pair for pair in sleeping.get(claim.id, ())):
                    del sleeping[claim.id]
                if whole.slot_for(claim) >= 0:
                    follows_own = any(other.session == claim.session for other in runnable)
                    beyond_window = claim.permits > WATCHED_MAX and len(runnable) >= WATCHED_MAX
                    assert claim.id not in sleeping or follows_own or beyond_window, seed
                    runnable.append(claim)
                elif claim.id not in sleeping:
                    sleeping[claim.id] = [*itertools.chain(*lock.read_for(claim).watched(claim).values())]
                    assert len(sleeping[claim.id]) > 1, seed


@pytest.mark.parametrize("permits", [1, 3, 20])
@pytest.mark.parametrize("priorities", [[0], [0, 1, 2]])
def test_a_hand_over_costs_the_same_in_a_long_queue(permits, priorities):
    def cost(length):
        lock, sleeping = Lock(), {}
        for slot in range(permits):
            lock.hold(LockClaim(session=1, request=slot, permits=permits, slot=slot))
        for priority in itertools.islice(itertools.cycle(priorities), length):
            claim = lock.enqueue(permits=permits, priority=priority)
            sleeping[claim] = lock.read_for(claim).watched(claim)
        lock.keys_read = 0
        for _ in range(10):
            del lock.pairs[next(iter(lock.state().holders.values())).pair.key]
            for claim in [one.claim for one in lock.state().queue.values()]:
                if any(pair.key not in lock.pairs for pair in itertools.chain(*sleeping[claim].values())):
                    sleeping[claim] = lock.read_for(claim).watched(claim)
                    if not sleeping[claim]:
                        lock.take(claim)
        assert len(lock.state().holders) == permits
        return lock.keys_read

    assert cost(200) <= 1.5 * cost(40)


def test_older_releases_can_read_a_ranked_value():
    lock = Lock()
    claim = lock.enqueue(priority=7)
    (pair,) = lock.pairs.values()
    older_fields = {name: value for name, value in claim._asdict().items() if name != "function"}
    assert pair.value.endswith(to_json(older_fields)[1:])


# -- Waiters

KEY = Pair(b"/lock/a", b"", 5, 5, 1, 0)
DELETED = Pair(KEY.key, b"", 7, 0, 0, 0)


@pytest.fixture
def feeds():
    return []


@pytest.fixture
def waiters(feeds):
    def follow(span, changed, ended):
        feed = SimpleNamespace(changed=changed, ended=ended, closed=False, close=lambda: setattr(feed, "closed", True))
        feeds.append(feed)
        return feed

    waiters = Waiters(follow, lambda name, error: None)
    waiters.wait(1, "lock", {KEY.key: [KEY]})
    return waiters


def test_a_key_deleted_before_its_watch_starts_wakes_the_waiter(waiters, feeds):
    feeds[0].changed([], 7)
    assert list(waiters.due) == [1]


def test_a_watch_that_is_behind_the_read_wakes_no_waiter(waiters, feeds):
    feeds[0].changed([], 4)
    feeds[0].changed([KEY], 5)
    assert not waiters.due


def test_a_watch_that_is_ahead_of_the_read_wakes_the_waiter(waiters, feeds):
    feeds[0].changed([KEY, DELETED], 7)
    waiters.wait(2, "lock", {KEY.key: [KEY]})
    assert list(waiters.due) == [1, 2] and len(feeds) == 1


def test_a_request_is_due_again_if_serving_it_failed(waiters, feeds):
    feeds[0].changed([KEY, DELETED], 7)
    waiters.due.clear()
    waiters.retry()
    assert list(waiters.due) == [1]


def test_a_watch_that_ended_starts_again_from_a_new_listing(waiters, feeds):
    feeds[0].changed([KEY], 5)
    feeds[0].close()
    feeds[0].ended(Unavailable("no thread"))
    waiters.retry()
    feeds[1].changed([], 7)
    assert list(waiters.due) == [1]


def test_a_watch_closes_with_its_last_request(waiters, feeds):
    waiters.wait(2, "lock", {KEY.key: [KEY]})
    waiters.wait(1, "lock", {b"/lock/b": [KEY._replace(key=b"/lock/b")]})
    assert [feed.closed for feed in feeds] == [False, False]
    waiters.remove(2)
    assert [feed.closed for feed in feeds] == [True, False]
    waiters.clear()
    assert feeds[1].closed


def test_a_watch_that_stays_behind_the_read_makes_the_request_due(waiters, feeds):
    """If the key is created and deleted while a connection is silently dead, the feed finds no difference."""
    feeds[0].changed([], 4)
    waiters.retry()
    assert list(waiters.due) == [1]


def test_a_watch_that_is_starting_or_up_to_date_makes_no_request_due(waiters, feeds):
    waiters.retry()
    feeds[0].changed([KEY], 5)
    waiters.retry()
    assert not waiters.due
