"""Makes a schedule overdue, so that a test neither waits for a due time nor races against the next one."""

import time

from coord._extensions.jobs.plan import next_fields
from coord._records.timetable import Timetable

#: Seconds. No due time of this period falls into a test.
LONG_PERIOD = 10_000_000
MISSED_PERIODS = 150


def key_after_outage(name):
    """Return the path and the value of the timetable's key, as workers left it `MISSED_PERIODS` long periods ago."""
    timetable, since = Timetable(LONG_PERIOD, "UTC"), time.time() - MISSED_PERIODS * LONG_PERIOD
    times = {"since": since, **next_fields(timetable, timetable.after(since)), "renewed": since}
    return timetable.path(name), {"when": timetable.when, "tz": timetable.tz, **times}
