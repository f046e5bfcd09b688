"""Schedules in virtual time.

`preference` checks on random groups that faulty workers cost no run. `takeovers` checks the same for kills of the
member, and `outages` which interrupted attempts count. `edits` checks a schedule set under racing edits.
The others run at full length: an interval of 1 s, or a daily and a monthly job.

The scheduler's tests run twice: on members, and on clients, which is what the workers of `from_env` are.
"""

import argparse
import gc
import logging
import random
import time
from functools import partial
from itertools import count

from simulated.jobs.clients import DEPLOYMENTS
from simulated.jobs.deployment import DAY
from simulated.jobs.edits import Edits
from simulated.jobs.long_run import calendar_jobs, every, long_run
from simulated.jobs.outages import Outage
from simulated.jobs.preference import Scenario
from simulated.jobs.takeovers import Takeovers

#: The jobs, the days, and the limit for the number of keys.
RUNS = {
    "second": (lambda: [every("job", 1)], 3, 999),
    "calendar": (calendar_jobs, 400, 15),
}

parser = argparse.ArgumentParser(prog="python tests scheduling", description=__doc__)
parser.add_argument(
    "run", choices=["preference", "takeovers", "outages", "edits", *RUNS], nargs="?", default="preference"
)
parser.add_argument("--seed", type=int, default=random.randrange(10**9), help="the first seed")
parser.add_argument("--seconds", type=float, default=120, help="how long to try further seeds; default: 120")
parser.add_argument("--days", type=float, help="default: 400 for calendar, otherwise 3")
parser.add_argument("--members", type=int, default=3, choices=(1, 3, 5), help="1 is about four times as fast as 3")
parser.add_argument("--workers", choices=DEPLOYMENTS, default="clients", help="for the long runs; default: clients")
options = parser.parse_args()
gc.set_threshold(50_000)  # see tests/simulated/conftest.py
if options.run not in RUNS:
    logging.disable(logging.ERROR)
    end = time.monotonic() + options.seconds
    for seed in count(options.seed):
        if options.run == "takeovers":
            Takeovers(seed).run()
        elif options.run == "edits":
            Edits(seed).run()
        elif options.run == "outages":
            Outage.random(seed).run()
        else:
            for deploy in DEPLOYMENTS.values():
                Scenario(seed, deploy).run()
        if time.monotonic() >= end:
            break
    print(f"seeds {options.seed} to {seed}")
else:
    logging.disable(logging.WARNING)
    jobs, days, keys_max = RUNS[options.run]
    seconds = (options.days or days) * DAY
    deploy = DEPLOYMENTS[options.workers]
    long_run(deploy, jobs(), seconds, keys_max=keys_max, members=options.members, report=partial(print, flush=True))
print("no violation")
