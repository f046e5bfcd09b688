"""The times at which Debian's cron runs jobs around a daylight saving change, for timetable and scheduler tests.

The first 33 situations and their expected times are those of `TestDstTransitions` in cronsim 2.6 by Pēteris Caune
(https://github.com/cuu508/cronsim, tests/test_cronsim.py), restated in UTC. The last three are ours.

In Riga in 2021, both changes were at 01:00 UTC: from 03:00 to 04:00 on 28 March, and from 04:00 to 03:00 on 31 October.
"""

from datetime import UTC, datetime
from typing import NamedTuple

ZONE = "Europe/Riga"
CHANGES = {
    "spring": datetime(2021, 3, 28, 1, tzinfo=UTC).timestamp(),
    "autumn": datetime(2021, 10, 31, 1, tzinfo=UTC).timestamp(),
}

_ALL_HOURS = ",".join(map(str, range(24)))
_ODD_HOURS = ",".join(map(str, range(1, 24, 2)))
#: The expression, the change, the start, and every due time from the start to the last one listed. Times are minutes
#: after the change.
_TABLE = [
    ("0 * * * *", "spring", -90, [-60, 0]),
    ("0 * * * *", "autumn", -150, [-120, -60, 0, 60]),
    ("*/30 * * * *", "spring", -50, [-30, 0, 30]),
    ("*/30 * * * *", "autumn", -110, [-90, -60, -30, 0, 30, 60]),
    ("*/15 * * * *", "spring", -20, [-15, 0]),
    ("*/15 * * * *", "autumn", -80, [-75, -60, -45, -30, -15, 0, 15, 30, 45, 60]),
    ("0 */2 * * *", "spring", -90, [-60, 0, 120]),
    ("0 */2 * * *", "autumn", -150, [-120, 60, 180]),
    ("30 */2 * * *", "spring", -90, [-30, 30]),
    ("30 */2 * * *", "autumn", -150, [-90, 90]),
    ("0 */3 * * *", "autumn", -150, [-60, 0, 180]),
    ("0 1,2,3,4,5 * * *", "spring", -90, [-60, 0, 60]),
    ("0 1,2,3,4,5 * * *", "autumn", -150, [-120, -60, 60]),
    ("30 1,2,3,4,5 * * *", "spring", -90, [-30, 0, 30]),
    ("30 1,2,3,4,5 * * *", "autumn", -150, [-90, -30, 90]),
    ("0 2 * * *", "spring", -90, [-60, 1320]),
    ("0 2 * * *", "autumn", -150, [-120, 1380]),
    ("0 3 * * *", "spring", -1530, [-1440, 0, 1380]),
    ("0 3 * * *", "autumn", -150, [-60, 1440]),
    ("0 4 * * *", "spring", -1530, [-1380, 0, 1440]),
    ("0 4 * * *", "autumn", -1590, [-1440, 60, 1500]),
    (f"0 {_ALL_HOURS} * * *", "spring", -90, [-60, 0, 60]),
    (f"0 {_ALL_HOURS} * * *", "autumn", -150, [-120, -60, 60]),
    (f"0 {_ODD_HOURS} * * *", "spring", -150, [-120, 0, 60]),
    (f"0 {_ODD_HOURS} * * *", "autumn", -210, [-180, -60, 120]),
    ("0 1-5 * * *", "spring", -90, [-60, 0, 60]),
    ("0 1-5 * * *", "autumn", -150, [-120, -60, 60]),
    ("15 3 * * *", "spring", -1620, [-1425, 0, 1395]),
    ("15 3 * * *", "autumn", -1680, [-1485, -45, 1455]),
    ("* * * * *", "spring", -2, [-1, 0]),
    ("* * * * *", "autumn", -2, [-1, 0, 1]),
    ("* 1-6 * * *", "spring", -2, [-1, 0]),
    ("* 1-6 * * *", "autumn", -2, [-1, 0, 1]),
    ("0 */3 * * *", "spring", -90, [120, 300]),
    ("0,30 3 * * *", "spring", -90, [0, 1380, 1410]),
    ("0,30 3 * * *", "autumn", -90, [-60, -30, 1440]),
]


class Case(NamedTuple):
    """A timetable in ZONE, and every due time in the interval `(start, due[-1]]`. Times are seconds since 1970."""

    id: str
    when: str
    start: float
    due: list[float]


CASES = [
    Case(f"{when[:20]}, {change}", when, CHANGES[change] + 60 * start, [CHANGES[change] + 60 * each for each in due])
    for when, change, start, due in _TABLE
]
