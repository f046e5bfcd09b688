"""Our recipes must run in any time zone. The tests run them only in UTC, where no cron expression needs `tz`."""

import re
from datetime import timedelta

from coord._records.timetable import Timetable
from support.checkout import ROOT

#: A line of a call whose second argument is a cron expression.
CALL = re.compile(r"""\.(?:schedule|set)\([^,\n]+, ["'](@\w+|[\d*][^"' ]*(?: [^"' ]+){4})["'](.*)""")


def test_each_cron_expression_that_depends_on_the_zone_has_tz():
    paths = [ROOT / "README.md"]
    for directory in "docs", "examples", "benchmarks", "coord":
        paths += [*(ROOT / directory).rglob("*.py"), *(ROOT / directory).rglob("*.md")]
    calls = [(path, call) for path in paths for call in CALL.finditer(path.read_text(encoding="utf-8"))]
    nepal = timedelta(hours=5, minutes=45)
    without_zone = [(path, call[1]) for path, call in calls if "tz=" not in call[2]]
    assert calls and not [(path, when) for path, when in without_zone if Timetable(when, "UTC").moves_with(nepal)]
