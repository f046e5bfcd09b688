"""A call that finds its explicit key done renews the record, on every backend."""

from coord._extensions.jobs.records import record_path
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
