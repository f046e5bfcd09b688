"""The handles and functions that the rows of `calls.py` use."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import timedelta
from functools import cached_property

import coord
from real.conformance.blocking import Blocking
from real.conformance.memory_database import Connection, Store
from support.waiting import MAX_WAIT, until
from support.yielding import yielding

#: A timeout that no call reaches on a busy machine.
LONG = MAX_WAIT
#: Longer than any wait, so that an expiry cannot hide a lock that was left behind.
TTL = 4 * LONG


class Scene:
    """The state of one row. Everything in the group is named after `name`, so rows can run at the same time.

    here: a coordinator, or an async one in the blocking form of the conformance suite.
    another: returns a further coordinator that has not started.
    """

    def __init__(self, here, name, another):
        self.here = here
        self.name = name
        self.another = another
        self.config = here.config
        self.store = Store()
        #: The name of this host's member.
        self.member = os.environ.get("COORD_NAME", "node")
        # Arguments that earlier calls provide. These values are for an outage, in which there are no earlier calls.
        self.revision = 1
        self.version = 1
        self.sequencer = f"v1:{'1' * 32}:x:1:{'1' * 16}:1:x"
        self.id = f"{'1' * 16}-1-1"
        #: Runs in each block and each decorated function, while the call holds its lock.
        self.inside = lambda: None
        self._cleanups = ExitStack()

    def later(self, cleanup):
        """Undo a step that has succeeded, as a `finally` block would. The call may have undone it already."""
        self._cleanups.enter_context(suppress(coord.NotHeld))
        self._cleanups.callback(cleanup)

    def clean_up(self):
        self._cleanups.close()

    def body(self):
        def work():
            self.inside()
            return True

        return work

    def enter(self, manager):
        with manager:
            self.inside()

    def open(self, subscription):
        """Open a watch or an observation. An async one opens only when it is entered or awaited."""
        self.later(subscription.close)
        return subscription.__enter__()

    # -- the config map

    def put(self):
        self.revision = self.config.put(self.name, 1, ttl=TTL)

    def claim(self, **timeout):
        self.later(lambda: self.config.delete(self.name))  # an interrupted write may take effect
        return self.config.compare_and_set(self.name, 1, revision=coord.ABSENT, ephemeral=True, **timeout)

    def watch(self):
        self.put()
        self.changes = self.open(self.config.watch(self.name, initial=False, timeout=LONG))
        self.put()

    def commit(self, transaction):
        transaction.put(self.name, 1)
        return transaction.commit()

    def write_in(self, transaction):
        with transaction as entered:
            entered.put(self.name, 1)

    # -- locks and elections

    @cached_property
    def lock(self):
        return self.here.lock(self.name, ttl=TTL)

    def acquire(self, **options):
        if acquired := self.lock.acquire(**options):
            self.later(self.lock.release)
        return acquired

    def enter_twice(self, lock):
        with lock:
            self.enter(lock)

    def call_twice(self, decorator):
        inner = decorator(self.body())

        def outer():
            return inner()

        return decorator(outer)()

    def hold_once(self):
        with self.lock as hold:
            self.sequencer = hold.sequencer

    def take_hold(self):
        self.hold = self.lock.acquire()
        self.later(self.hold.release)

    @cached_property
    def election(self):
        return self.here.election(self.name)

    def lead(self):
        """Become the leader without entering a block."""
        self.candidate = self.here.election(self.name)
        self.later(self.candidate.close)
        self.candidate.volunteer()
        until(lambda: self.candidate.is_leader, "the election", LONG)

    def enter_lead(self):
        self.leadership = self._cleanups.enter_context(self.election.lead())

    @cached_property
    def leader_only(self):
        return self.here.leader_only(self.name)(self.body())

    def observe(self):
        self.changes = self.open(self.election.observe())

    def own_shard(self):
        self.shards = self.here.shards(self.name, count=1)
        self.later(self.shards.close)
        self.shards.on_assigned(lambda shard: shard.stopping.wait())

    # -- functions that yield

    def _start_yielding(self, declare, end):
        """Pass a yielding function to `declare`, and wait for its term. `end` must run its cleanup."""
        started = threading.Event()
        self.open_terms = terms = []

        def start():
            terms.append(None)
            started.set()
            return stop

        def stop():
            self.inside()
            terms.pop()

        self.later(lambda: until(lambda: not terms, "the code after yield", LONG))
        self.later(end)
        declare(yielding(start, is_async=isinstance(self.here, Blocking)))
        assert started.wait(LONG), "the term has not started"

    def yield_on_leader(self):
        self.start_another()
        self._start_yielding(self.other.on_leader, self.other.stop)

    def yield_on_elected(self):
        self.candidate = election = self.here.election(self.name, stop_timeout=TTL)
        self._start_yielding(lambda function: (election.on_elected(function), election.volunteer()), election.close)

    def yield_on_assigned(self):
        self.shards = self.here.shards(self.name, count=1, stop_timeout=TTL)
        self._start_yielding(self.shards.on_assigned, self.shards.close)

    def end_term(self, end, **timeout):
        """Call `end`, and return whether it has succeeded, and has waited for the code after `yield`."""
        return end(**timeout) is not False and not self.open_terms

    # -- jobs

    def once(self, **options):
        return self.here.once(self.name, key=os.urandom(8).hex(), **options)(self.body())

    @cached_property
    def schedule(self):
        return self.here.schedule(self.name, "@yearly", retry=0)(self.body())

    @cached_property
    def schedules(self):
        return self.here.schedule_set(self.name, retry=0)(lambda item: self.inside())

    def add_item(self):
        self.schedules.set("item", timedelta(days=365))

    # -- recipes

    @cached_property
    def barrier(self):
        return self.here.barrier(self.name)

    @cached_property
    def round(self):
        return self.here.double_barrier(self.name, 1)

    def enter_round(self, **timeout):
        if entered := self.round.enter(**timeout):
            self.later(self.round.leave)
        return entered

    def enter_with_partner(self):
        self.round = self.here.double_barrier(self.name, 2)
        self.partner = self.here.double_barrier(self.name, 2)
        with ThreadPoolExecutor() as pool:
            assert all(pool.map(lambda each: each.enter(), (self.round, self.partner)))

    @cached_property
    def party(self):
        return self.here.party(self.name, member="fixed")

    def join(self, **timeout):
        self.party.join(**timeout)
        self.later(self.party.leave)

    @property
    def counter(self):
        return self.here.counter(self.name)

    @property
    def register(self):
        return self.here.register(self.name)

    def set_register(self):
        self.version = self.register.set(1)

    # -- two-phase commit

    def enlist(self, transaction):
        transaction.enlist(Connection(self.store), name="store").written.append("row")
        transaction.put(self.name, 1)

    def order(self, **timeout):
        with self.here.transaction(**timeout) as transaction:
            self.enlist(transaction)
        self.id = transaction.id

    def begin(self):
        self.transaction = self.here.transaction()
        self.enlist(self.transaction)

    # -- the coordinator

    def start_another(self):
        self.other = self.another()
        self.other.start(LONG)
