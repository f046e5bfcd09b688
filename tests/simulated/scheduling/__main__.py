"""Schedules at full length in virtual time: the README's example, an interval of 1 s, or a daily and a monthly job."""

from __future__ import annotations

import argparse
import gc
import logging
from functools import partial

from scheduling.deployment import DAY
from scheduling.long_run import calendar_jobs, every, long_run, readme_job

#: The jobs, the days, and the limit for the number of keys.
RUNS = {
    "readme": (lambda: [readme_job()], 3, 999),
    "second": (lambda: [every("job", 1)], 3, 999),
    "calendar": (calendar_jobs, 400, 15),
}

parser = argparse.ArgumentParser(prog="python tests scheduling", description=__doc__)
parser.add_argument("run", choices=RUNS)
parser.add_argument("--days", type=float, help="default: 400 for calendar, otherwise 3")
parser.add_argument("--members", type=int, default=3, choices=(1, 3, 5), help="1 is about four times as fast as 3")
options = parser.parse_args()
jobs, days, keys_max = RUNS[options.run]
logging.disable(logging.WARNING)
gc.set_threshold(50_000)  # see conftest.py
seconds = (options.days or days) * DAY
long_run(jobs(), seconds, keys_max=keys_max, members=options.members, report=partial(print, flush=True))
print("no violation")
