"""`once` with identifiers as keys, on clients whose calls run concurrently."""

import pytest

import coord
from coord._features.calls.caller import caller_of
from coord._features.jobs import operations
from coord._features.jobs.listing import list_jobs
from coord._features.jobs.store import CoordinatorStore
from coord._platform import logs
from coord._reporting.job_index import job_summaries
from scheduling.clients import ClientDeployment
from scheduling.deployment import NOON


class Shop(ClientDeployment):
    def __init__(self):
        super().__init__(NOON, members=1, workers=3)
        self.store = CoordinatorStore(caller_of(self["a"]))

    def call(self, worker, order, seconds=0, *, settle=1, work=lambda: None, **options):
        """Call the job on a thread of the worker. Return a list that receives the outcome or the type of error."""
        results = []

        @self[worker].once("charge", **{"key": "unused", "lock_per_key": True, **options})
        def charge(key):
            self.runs.append(key)
            self.group.run(seconds)
            work()

        def run():
            try:
                results.append(charge.run(key=order).outcome)
            except coord.CoordError as error:
                results.append(type(error))

        self.spawn(worker, run)
        self.group.run(settle)
        return results

    def states(self):
        (job,) = list_jobs(self.store).values()
        return {attempt.key: attempt.state for attempt in reversed(job.attempts)}


@pytest.fixture
def shop():
    with Shop() as shop:
        yield shop


def test_a_hundred_orders_that_every_worker_receives_run_once_each(shop):
    orders = [f"{number:02}" for number in range(100)]
    for order in orders:
        for worker in shop.names:
            shop.call(worker, order, 0.3, settle=0.01)
    shop.group.run(2)
    assert sorted(shop.runs) == orders
    assert set(shop.states().values()) == {"done"}
    assert not shop.store.holders()


def test_a_worker_without_the_option_excludes_its_key_and_only_delays_others(shop):
    shop.call("b", "1", 10, lock_per_key=False)
    assert shop.call("c", "1") == ["busy"]
    assert shop.call("c", "2", timeout=0.5) == ["busy"]
    delayed = shop.call("c", "3")
    assert shop.runs == ["1"]
    shop.group.run(10)
    assert delayed == ["ran"]


def test_a_call_whose_session_ends_between_its_two_locks_acquires_both_again(shop):
    shop.call("b", "1", 10)
    waiting = shop.call("c", "1", on_busy="wait")
    shop.lose_session("c")
    shop.group.run(15)
    assert waiting == ["done"]


def test_a_run_can_call_another_key_while_a_worker_without_the_option_waits(shop):
    inner = shop["b"].once("charge", lock_per_key=True)(lambda: None)
    outer = shop.call("b", "1", 3, work=lambda: inner(key="2"))
    waiting = shop.call("c", "3", lock_per_key=False, on_busy="wait")
    shop.group.run(5)
    assert outer + waiting == ["ran", "ran"]


def test_only_a_call_that_is_skipped_for_another_key_warns(shop, caplog):
    def warnings():
        logs.catch_up()
        return [message for message in caplog.messages if "lock_per_key=True" in message]

    for worker in shop.names:  # the losers are refused before the winner has recorded its key
        shop.call(worker, "1", 10, lock_per_key=False, settle=0)
    assert shop.call("a", "1", lock_per_key=False) == ["busy"]
    assert shop.call("a", None, lock_per_key=False) == ["busy"]
    assert not warnings()
    assert shop.call("a", "2", lock_per_key=False) == ["busy"]
    (warning,) = warnings()
    assert "for key '2'" in warning


def test_listings_distinguish_parallel_runs_and_a_lost_worker_delays_only_its_key(shop):
    shop.call("a", "1")
    shop.call("b", "2", 100)
    shop.call("c", "3", 100)
    (job,) = job_summaries(shop.group._replica("a"), shop.now)
    assert (job.name, job.state, job.failures) == ("charge", "running", 0)
    shop.pause("c")
    shop.group.run(12)
    assert shop.call("a", "3") + shop.call("a", "4") == ["busy", "ran"]
    assert shop.states() == {"1": "done", "2": "running", "3": "interrupted", "4": "done"}
    assert list_jobs(shop.store)["charge"].summary.key == "2"


def test_a_cancellation_ends_one_run(shop):
    long_key = "x" * 200
    calls = [shop.call("b", key, 10) for key in ("1", long_key)]
    with pytest.raises(coord.CoordError, match=r"running for 2 keys.*--run"):
        operations.cancel(shop.store, "charge", "operator")
    with pytest.raises(coord.CoordError, match="not running for key '3'"):
        operations.cancel(shop.store, "charge", "operator", "3")
    assert operations.cancel(shop.store, "charge", "operator", long_key) == ("b", long_key)
    shop.group.run(10)
    assert calls == [["ran"], [coord.LockLost]]
    assert shop.states() == {"1": "done", long_key: "failed"}
    assert not shop.store.holders()


@pytest.mark.parametrize("settle", [0, 0.003])
def test_of_parallel_periods_only_one_is_kept_forever(shop, settle):
    calls = [shop.call(shop.names[number % 3], None, key=str(number), settle=settle) for number in range(20)]
    shop.group.run(2)
    assert calls == [["ran"]] * 20
    assert sum(entry.expires is None for entry in shop["a"].config.entries("coord/once/")) == 1
