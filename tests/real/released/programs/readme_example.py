"""The README's example, on a free port. It prints no due time, and presses Ctrl-C after its first report."""

import os
import signal
import threading
from contextlib import suppress

import coord

port = int(os.environ["FREE_PORTS"].split()[0])
here = coord.from_env(data_dir="shared", metrics=port, stop_on_sigterm=True)
elected = threading.Event()


@here.on_leader
def lead(leadership):
    print("this worker is the leader")
    elected.set()
    leadership.stopping.wait()


@here.locked("reports")
def next_number(hold):
    number = here.config.get("reports/last", 0) + 1
    with here.config.transaction() as change:
        change.require(hold)
        change.put("reports/last", number)
    return number


@here.schedule("report", 2)
def send_report(due):
    elected.wait()
    if next_number() == 1:
        print("the report has number 1")
        print("exiting")
        os.kill(os.getpid(), signal.SIGINT)


with suppress(KeyboardInterrupt):
    here.wait()
