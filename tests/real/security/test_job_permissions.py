"""A job needs permissions only for its lock and its own keys under three prefixes."""

import pytest

import coord
from coord._consensus.wire.version import NEWEST
from coord._extensions.jobs import cleanup as job_cleanup
from coord._extensions.jobs import operations
from coord._extensions.jobs.once import records
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from support.waiting import MAX_WAIT, until


def test_a_restricted_client_deletes_its_oldest_periods(restricted_client, monkeypatch):
    monkeypatch.setattr(job_cleanup, "PERIODS_MAX", 1)
    monkeypatch.setattr(job_cleanup, "_PERIODS_PER_CLEANUP", 1)
    prefixes = ("coord/once/report/", "coord/once-newest/report", "coord/once-rests/report/")
    client = restricted_client("jobs", "lock=once:report", *(f"write={prefix}" for prefix in prefixes))
    for key in "12345":
        assert client.once("report", key=key, on_busy="wait")(lambda: True)()
    assert [record.key for record in records(client.config, "report")] == [*"345"]


def test_a_restricted_client_makes_room_among_its_own_keys(restricted_client):
    prefixes = ("coord/once/charge/", "coord/once-newest/charge", "coord/once-rests/charge/")
    client = restricted_client("jobs", "lock=once:charge", *(f"write={prefix}" for prefix in prefixes))
    client.once("charge", lock_per_key=True)(lambda: None)(key="1")
    path = prefixes[0] + "1"
    record = client.config[path]
    assert record["days"] == 40
    client.config.put(path, record | {field: record[field] - 3 * 86_400 for field in ("began", "ended")}, ttl=86_400)
    assert CoordinatorStore(caller_of(client)).retention.make_room(prefixes[0] + "2")
    assert path not in client.config


def test_operations_obey_permissions(restricted_client):
    worker, reader = restricted_client("jobs"), restricted_client("viewer", "read=")
    admin = restricted_client("oncall", "admin")
    until(lambda: all(caller_of(client).loop.engine.protocol_version == NEWEST for client in (worker, admin)))

    @worker.once("report", key="k", on_busy="wait")
    def job(hold):
        with pytest.raises(coord.AuthenticationError, match="requires admin"):
            cancel(restricted_client("neighbour"))
        assert records(worker.config)[0].state == "running"
        cancel(admin)
        assert hold.lost.wait(MAX_WAIT)

    def cancel(client):
        client.config.get("any", linearizable=True)
        operations.cancel(CoordinatorStore(caller_of(client)), "report", client.name)

    with pytest.raises(coord.AuthenticationError):
        reader.once("report", key="k")(lambda: None).pause()
    with pytest.raises(coord.LockLost):
        job()


def test_locks_per_key_and_selections_of_records_obey_the_same_permissions(restricted_client):
    prefixes = ("coord/once/charge/", "coord/once-newest/charge", "coord/once-rests/charge/")
    client = restricted_client("jobs", "lock=once:charge", *(f"write={prefix}" for prefix in prefixes))
    assert client.once("charge", lock_per_key=True, on_busy="wait")(lambda: True)(key="1")
    store = CoordinatorStore(caller_of(client))
    assert [entry.key for entry in store.recent_records(prefixes[0])] == ["coord/once/charge/1"]
    with pytest.raises(coord.AuthenticationError):
        store.recent_records("")
