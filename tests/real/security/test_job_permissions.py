"""A job needs permissions only for its lock and its own keys under three prefixes."""

from __future__ import annotations

from coord.jobs import cleanup as job_cleanup
from coord.jobs.once import records
from security.test_permissions import restricted_client  # noqa: F401


def test_a_restricted_client_deletes_its_oldest_periods(restricted_client, monkeypatch):  # noqa: F811
    monkeypatch.setattr(job_cleanup, "PERIODS_MAX", 1)
    monkeypatch.setattr(job_cleanup, "_PERIODS_PER_CLEANUP", 1)
    prefixes = ("coord/once/report/", "coord/once-newest/report", "coord/once-rests/report/")
    client = restricted_client("jobs", "lock=once:report", *(f"write={prefix}" for prefix in prefixes))
    for key in "12345":
        assert client.once("report", key=key, on_busy="wait")(lambda: True)()
    assert [record.key for record in records(client.config, "report")] == [*"345"]
