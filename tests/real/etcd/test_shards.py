"""A shard worker on etcd uses few watches, and limits its concurrent lock requests."""

import threading

from coord._client.lock_request import NEW, SUBMITTED
from coord._client.lock_requests import LockRequests
from coord._features.calls.caller import caller_of
from real.conformance.holds import in_thread
from support.shard_workers import Worker, short_delays  # noqa: F401
from support.waiting import MAX_WAIT, until

ITEMS = 32


def watches(client):
    loop = caller_of(client).running_loop()
    return loop.call(lambda: len(loop.engine.watches), MAX_WAIT)


def test_waiting_items_share_one_watch_and_are_handed_over_independently(etcd):
    old, new, last = etcd.connect(name="old"), etcd.connect(name="new"), ITEMS - 1
    may_return, may_return_last = threading.Event(), threading.Event()
    first = Worker(
        old.shards("mail", count=ITEMS),
        on_stop=lambda shard: (may_return_last if shard.item == last else may_return).wait(),
    )
    try:
        before = first.wait_for(ITEMS)
        closed = in_thread(first.shards.close)
        assert before[last].stopping.wait(MAX_WAIT)
        second = Worker(new.shards("mail", count=ITEMS))
        until(lambda: new.lock(f"shard:mail/{last}").describe().waiting, "the last request")
        assert watches(new) <= 4  # the plan, the items, and two while it waits to become the planner
        may_return_last.set()
        assert list(second.wait_for(1)) == [last]
    finally:
        may_return_last.set()
        may_return.set()
    closed.result(MAX_WAIT)
    assert all(shard.token > first.tokens[item] for item, shard in second.wait_for(ITEMS).items())
    assert second.shards.owners() == dict.fromkeys(range(ITEMS), "new")
    until(lambda: watches(new) == 1, "only the plan's watch to remain")


def test_a_worker_requests_a_few_locks_at_a_time(alone, monkeypatch):
    acquire, requests, unanswered = LockRequests.acquire, [], []

    def recording(self, request):
        requests.append(request)
        unanswered.append(sum(one.state in (NEW, SUBMITTED) for one in requests))
        acquire(self, request)

    monkeypatch.setattr(LockRequests, "acquire", recording)
    Worker(alone.shards("mail", count=ITEMS)).wait_for(ITEMS)
    assert max(unanswered) == 16
