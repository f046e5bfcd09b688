"""`once` with identifiers as keys, on clients whose calls run concurrently."""

import re
from contextlib import suppress
from pathlib import Path

import pytest

import coord
from coord._extensions.jobs import operations
from coord._extensions.jobs.listing import list_jobs
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._reporting.job_index import job_summaries
from simulated.jobs.clients import ClientDeployment
from simulated.jobs.deployment import NOON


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


def fail():
    raise coord.CoordError("the card was declined")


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


def interrupt():
    raise KeyboardInterrupt


def decline():
    raise ValueError("declined")


def attempt(job, key, work=lambda: None):
    with suppress(KeyboardInterrupt, ValueError):
        return job.run(work, key=key).outcome
    return "raised"


def define(shop, name="charge", **options):
    return shop["b"].once(name, **{"key": "unused", "lock_per_key": True, **options})(lambda work: work())


@pytest.mark.parametrize(
    ("lock_per_key", "works", "outcome"),
    [
        (True, [interrupt], "ran"),
        (True, [interrupt, interrupt], "resting"),
        (True, [decline], "resting"),
        (False, [interrupt], "resting"),
    ],
)
def test_only_the_first_interruption_of_a_key_has_no_retry_delay(shop, lock_per_key, works, outcome):
    charge = define(shop, lock_per_key=lock_per_key)
    for work in works:
        assert attempt(charge, "1", work) == "raised"
    assert attempt(charge, "1") == outcome


@pytest.mark.parametrize("lock_per_key", [True, False])
@pytest.mark.parametrize(("key", "result"), [("1", None), ("2", "ran")])
def test_a_plain_call_waits_until_its_key_is_done(shop, lock_per_key, key, result):
    charge, results = define(shop, lock_per_key=lock_per_key), []
    shop.call("c", "1", 10, lock_per_key=lock_per_key)
    shop.spawn("b", lambda: results.append(charge(lambda: "ran", key=key)))
    shop.group.run(11)
    assert results == [result]


def test_a_plain_call_waits_only_until_its_timeout(shop):
    shop.call("c", "1", 10)
    with pytest.raises(coord.LockTimeout, match="The key is not done"):
        define(shop, timeout=2)(pytest.fail, key="1")


@pytest.mark.parametrize("is_locked", [True, False])
@pytest.mark.parametrize(
    ("options", "pause", "error", "text"),
    [
        ({"retry": 600}, (), coord.Unavailable, r"declined.* Retry in (59\d|600) s"),
        ({"retry": 0, "attempts": 1}, (), coord.QuotaExceeded, "no attempts left.*declined"),
        ({"retry": 0}, (300,), coord.Unavailable, r"is paused.* Retry in (29\d|300) s"),
        ({"retry": 0}, (None,), coord.Unavailable, "is paused.*resumed"),
    ],
)
def test_a_plain_call_raises_immediately_if_its_key_cannot_start(shop, is_locked, options, pause, error, text):
    charge = define(shop, lock_per_key=False, **options)
    attempt(charge, "1", decline)
    other = shop.call("c", "2", 100, lock_per_key=False) if is_locked else []
    if pause:
        charge.pause(*pause)
    with pytest.raises(error, match=text):
        charge(pytest.fail, key="1")
    assert other == []
    assert attempt(charge, "1") != "ran"
    assert define(shop, lock_per_key=False, on_busy="skip", **options)(pytest.fail, key="1") is None


def test_a_call_without_an_explicit_key_skips_a_busy_job(shop):
    shop.call("c", "1", 10, lock_per_key=False)
    assert define(shop, lock_per_key=False)(pytest.fail) is None


def test_the_task_in_the_guide_handles_each_outcome(shop):
    guide = (Path(__file__).parents[3] / "docs/guides/once.md").read_text(encoding="utf-8")
    names = {
        "ship": shop["b"].once("charge", lock_per_key=True, attempts=1, timeout=1)(lambda key: shop.runs.append(key))
    }
    names["coord"] = coord
    exec(re.search(r"(?s)def ship_task.*?\n\n\n", guide)[0], names)

    def delays(order):
        requested = []
        names["ship_task"](order, requested.append)
        return requested

    assert delays("new") == delays("new") == []
    assert shop.runs == ["new"]
    shop.call("c", "busy", 10)
    attempt(define(shop), "failed", decline)
    assert delays("busy") == delays("failed") == [60]
    shop.group.run(61)
    with pytest.raises(coord.QuotaExceeded, match="no attempts left"):
        delays("failed")
    names["ship"].pause()
    assert delays("paused") == [60]


def counts(shop):
    """Return the state, the failed and the counted keys, and the alert's metric. Both readers must agree."""
    shop.group.run(1)
    job = list_jobs(shop.store)["charge"]
    (indexed,) = job_summaries(shop.group._replica("a"), shop.now)
    assert (indexed.keys, indexed.failures) == (job.keys, job.summary.failures)
    return job.state, job.keys.failed, job.keys.total, indexed.keys.failing


def play(shop, results):
    charge = define(shop, retry=0)
    for number, result in enumerate(results):
        attempt(charge, str(number), {".": lambda: None, "F": decline, "I": interrupt}[result])


@pytest.mark.parametrize(
    ("results", "expected", "an_hour_later"),
    [
        (".FF", ("idle", 2, 3, 0), 0),
        ("FIF" + 12 * ".", ("failing", 3, 15, 3), 0),
        ("FFF" + 13 * ".", ("idle", 3, 16, 0), 0),
        (13 * "." + "FFF", ("failing", 3, 16, 3), 3),
    ],
)
def test_a_job_is_failing_only_if_several_keys_and_a_large_share_have_failed(shop, results, expected, an_hour_later):
    play(shop, results)
    assert counts(shop) == expected
    (later,) = job_summaries(shop.group._replica("a"), shop.now + 3600)
    assert (later.keys.failed, later.keys.failing) == (0, an_hour_later)


def test_a_key_counts_as_failed_until_its_retry_succeeds(shop):
    play(shop, "FFF.")
    shop.call("c", "0", 10)
    shop.call("c", "new", 10)
    assert counts(shop) == ("failing", 3, 4, 3)
    shop.group.run(10)
    assert counts(shop) == ("idle", 2, 5, 0)


def test_only_the_latest_records_are_counted(shop, monkeypatch):
    monkeypatch.setattr("coord._records.key_failures.RECENT_MAX", 4)
    play(shop, "FFF...")
    assert counts(shop) == ("idle", 1, 4, 0)


def test_operations_apply_to_the_whole_job_or_are_refused(shop):
    charge = define(shop)
    for method in charge.trigger, charge.last_success, charge.next_due:
        with pytest.raises(TypeError, match="Only a schedule"):
            method()
    charge.pause()
    assert attempt(charge, "1") == "paused"
    charge.resume()
    assert attempt(charge, "1") == "ran"
    operations.remove(shop.store, "charge")
    shop.group.run(1)
    assert attempt(charge, "1") == "ran"


@pytest.mark.parametrize("lock_per_key", [False, True])
@pytest.mark.parametrize("after", ["listing", "holder", "record"])
def test_a_cancellation_spares_the_attempt_that_starts_meanwhile(shop, monkeypatch, lock_per_key, after):
    options = {"lock_per_key": lock_per_key, "retry": 0}
    shop.call("b", "1", 5, work=fail, **options)
    (shown,) = list_jobs(shop.store)["charge"].active
    calls = []

    def retry():
        if not calls:
            shop.group.run(5)
            calls.append(shop.call("b", "1", 5, **options))

    if after == "listing":
        retry()
    else:
        owner, method = (shop.store, "holder") if after == "holder" else (operations, "_find_run")
        read = getattr(owner, method)
        monkeypatch.setattr(owner, method, lambda *arguments: (read(*arguments), retry())[0])
    with pytest.raises(coord.CoordError, match="ended"):
        operations.cancel(shop.store, "charge", "operator", run=shown.id)
    shop.group.run(10)
    assert calls == [["ran"]]
    assert [attempt.state for attempt in list_jobs(shop.store)["charge"].attempts] == ["done", "failed"]


def test_a_conditional_pause_keeps_the_pause_that_starts_meanwhile(shop, monkeypatch):
    read = shop.store.read

    def read_and_lose_the_race(*arguments):
        monkeypatch.undo()
        found = read(*arguments)
        operations.pause(shop.store, "charge", "bob", None, "audit")
        return found

    monkeypatch.setattr(shop.store, "read", read_and_lose_the_race)
    with pytest.raises(coord.CoordError, match=r"paused by bob in the meantime \(audit\)"):
        operations.pause(shop.store, "charge", "ada", 60, "", replace=False)
    assert list_jobs(shop.store)["charge"].pause.by == "bob"
