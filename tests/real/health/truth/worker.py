"""The drill's application. It keeps making real calls, and records their outcomes as the ground truth."""

import logging
import os
import threading
import time
from pathlib import Path

import coord

PAUSE = 1.5

logging.basicConfig(level=logging.WARNING)
here = coord.from_env(stop_on_sigterm=True)
pid = os.getpid()


def record(call, succeeded):
    with open(f"{pid}.calls", "a") as journal:
        journal.write(f"{time.monotonic()} {call} {succeeded}\n")


def write():
    here.config.put(f"flag/{pid}", "x")


def grow():
    here.config.put(f"order/{time.monotonic_ns()}", "x" * 100)


def lock():
    with here.lock(f"billing/{Path.cwd().name}", timeout=3):
        while os.path.exists("hung-holder"):
            record("lock", False)
            time.sleep(PAUSE)


@here.once(f"invoice/{pid}", key=lambda: str(time.monotonic_ns()))
def job():
    pass


@here.schedule("report", 10)
def report(due):
    pass


def lead(leadership):
    while (hangs := os.path.exists("hung-hook")) or not leadership.stopping.is_set():
        record("lead", not hangs)
        time.sleep(0.25)


def repeat(call):
    while True:
        try:
            call()
        except coord.CoordError:
            record(call.__name__, False)
        else:
            record(call.__name__, True)
        time.sleep(PAUSE)


# Like a web server, the process outlives a failure of its coordinator.
try:
    here.start(timeout=60)
except coord.CoordError:
    logging.exception("Cannot start")
for call in write, grow, lock, job:
    threading.Thread(target=repeat, args=(call,), daemon=True).start()
while os.path.exists("standby"):
    time.sleep(0.1)
if not os.path.exists("hookless"):
    here.on_leader(lead)
try:
    here.wait()
except coord.CoordError:
    logging.exception("The coordinator has failed")
    threading.Event().wait()
