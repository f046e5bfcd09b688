"""An explicit key that is done is remembered, and calls renew its record, on every backend."""

from coord._extensions.jobs import retention
from coord._extensions.jobs.records import record_path
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._records.job_items import COMPLETED, completed_value
from real.conformance.holds import sync
from support.waiting import until


def test_a_renewal_completes_even_if_the_call_does_not_wait(here, prefix):
    name, config = prefix.strip("/"), sync(here).config
    path = record_path(name, "acme")
    sync(here).once(name, lock_per_key=True)(lambda: None)(key="acme")
    record = config.get(path, linearizable=True)
    config.put(path, record | {field: record[field] - 86_400 for field in ("began", "ended")}, ttl=86_400)
    impatient = sync(here).once(name, lock_per_key=True, timeout=0)(lambda: None)
    assert impatient.run(key="acme").outcome == "done"
    until(lambda: "changed" in config[path], "the renewal")


def test_only_a_busy_job_forgets_sooner(here, prefix, monkeypatch):
    name, config = prefix.strip("/"), sync(here).config

    def days_after_call(job, key):
        sync(here).once(job, lock_per_key=True)(lambda: None)(key=key)
        # A client that has just started does not know the cluster time yet.
        return round(until(lambda: config.entry(record_path(job, key), linearizable=True).expires, "a TTL") / 86_400)

    monkeypatch.setattr(retention, "_RECOUNT_SHARE", 0)
    monkeypatch.setattr(retention, "_days_for", lambda own, free: 40 if own <= 1 else 0)
    assert [days_after_call(f"{name}/cards", key) for key in "ab"] == [40, 2]
    assert days_after_call(name, "a") == 40


def test_only_keys_that_are_older_than_two_days_make_room(here, prefix):
    own, config = f"{COMPLETED}{prefix.strip('/')}/!/item=", sync(here).config
    for item, days_left in (("old", 37.9), ("young", 38.1)):
        config.put(own + item, completed_value([1.0], 40), ttl=days_left * 86_400)
    store = CoordinatorStore(caller_of(sync(here)))
    assert [store.retention.make_room(own + "new", (own,)) for _ in range(2)] == [True, False]
    assert config.keys(own, linearizable=True) == [own + "young"]
