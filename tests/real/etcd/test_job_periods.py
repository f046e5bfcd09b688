"""etcd has no quota on keys, so only the cap on periods bounds the records of a job."""

from coord._extensions.jobs import cleanup as job_cleanup
from coord._extensions.jobs.once import records


def test_the_oldest_periods_are_deleted(alone, monkeypatch):
    monkeypatch.setattr(job_cleanup, "PERIODS_MAX", 3)
    monkeypatch.setattr(job_cleanup, "_PERIODS_PER_CLEANUP", 1)
    period = [""]
    job = alone.once("report", key=lambda: period[0], on_busy="wait")(lambda: True)
    assert job(key="中" * 66)
    for period[0] in "12345678":
        assert job()
    assert [record.key for record in records(alone.config)] == [*"45678", "中" * 66]


def test_a_job_may_keep_no_records(alone):
    for key in "12":
        assert alone.once("report", key=key, keep=0, retry=0, on_busy="wait")(lambda: True)()
