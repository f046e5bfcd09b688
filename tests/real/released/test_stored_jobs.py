"""Jobs use the records of releases that stored fewer fields. stored/README.md describes the data."""

from datetime import datetime, timedelta

import pytest

import coord
from coord._extensions.jobs.once import records
from coord._extensions.jobs.records import record_path
from real.released.stored_groups import needs_clock, unpack_archive
from support.waiting import MAX_WAIT

pytestmark = needs_clock("2027-01-05 17:00", "2036-12-01")


def open_stored(name, directory, **options):
    unpack_archive(name, directory)
    options = coord.Options(default_timeout=MAX_WAIT, **options)
    return coord.open(data_dir=directory / "a", registry=None, serve=False, options=options, timeout=MAX_WAIT)


def test_only_superseded_periods_are_deleted_to_make_room(harness):
    with open_stored("jobs-v2", harness.directory, max_keys=64) as here:

        def call(key):
            # The stored records must not expire, whenever this test runs.
            return here.once("report", key=key, on_busy="wait", keep=timedelta(days=3650))(lambda: None).run().outcome

        assert len(records(here.config)) == 63
        assert [call("60"), call("61"), call("中" * 66)] == ["done", "ran", "ran"]
        kept = {record.key for record in records(here.config)}
        assert kept >= {"order 1", "order 2", "59", "60", "61"} and "00" not in kept


def test_the_last_success_outlasts_its_record(harness):
    succeeded = datetime.fromisoformat("2027-01-05T16:59:29+00:00")
    with open_stored("jobs-v4", harness.directory) as here:
        report = here.schedule("report", 1)(lambda: 1 / 0)
        assert report.last_success() == succeeded
        for record in records(here.config)[:-1]:
            del here.config[record_path("report", record.key)]
        assert [record.state for record in records(here.config)] == ["failed"]
        assert report.last_success() == succeeded
        with pytest.raises(ZeroDivisionError):
            report()
        assert report.last_success() == succeeded
