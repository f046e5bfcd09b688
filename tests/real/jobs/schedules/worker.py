"""Shared code of the worker programs: their settings, and the journal in which they record their runs."""

import fcntl
import json
import logging
import os
import signal
import threading
import time
from contextlib import suppress
from pathlib import Path

import coord
from coord._host import processes
from support.overdue_schedules import LONG_PERIOD, key_after_outage

SETTINGS = json.loads(os.environ["SCHEDULING"])
_DIRECTORY = Path(SETTINGS["directory"])
_journal = os.open(_DIRECTORY / "events", os.O_WRONLY | os.O_APPEND)


def set_up():
    """Configure this process. Call it before anything else."""
    assert coord.__file__.startswith(os.environ["PYTHONPATH"].split(os.pathsep)[0]), f"wrong release: {coord}"
    logging.basicConfig(format="%(created).3f %(process)d %(levelname)s %(name)s: %(message)s")
    # Members with the same host id would watch each other's processes, which separate machines cannot do.
    # A member in its own process keeps the real id, so it recognizes dead workers only if there is one machine.
    if len(SETTINGS["member"]["peers"]) > 1:
        host = f"{SETTINGS['member']['name']}-{processes._host()}"
        processes._host = lambda: host
    if offset := SETTINGS["clock_offset"]:
        real_time = time.time
        time.time = lambda: real_time() + offset
    threading.Thread(target=_end_with_driver, daemon=True).start()


def _end_with_driver():
    with (_DIRECTORY / "events").open() as journal:
        fcntl.flock(journal, fcntl.LOCK_SH)  # The driver holds it exclusively until it ends.
    os.killpg(0, signal.SIGKILL)


def open_coordinator(module, **arguments):
    """Return a coordinator of `module`, which is `coord` or `coord.aio`."""
    options = coord.Options(**SETTINGS["options"])
    if etcd := os.environ.get("COORD_ENDPOINTS"):
        return module.connect(etcd, options=options, timeout=60.0)
    place = {"data_dir": os.environ["DATA"], "keys": coord.Keys(SETTINGS["secret"]), **SETTINGS["member"]}
    return module.open(**place, options=options, mode=SETTINGS["mode"], timeout=60.0, **arguments)


def declare(here, function):
    """Schedule `function` periodically, or as a job that is overdue."""
    if SETTINGS["overdue"]:
        here.config.setdefault(*key_after_outage("job"))
    here.schedule("job", LONG_PERIOD if SETTINGS["overdue"] else SETTINGS["period"], **SETTINGS["schedule"])(function)
    record("ready")


def record(event, due=None):
    os.write(_journal, f"{event} {due.timestamp() if due else 0} {time.time()} {os.getpid()}\n".encode())


def block():
    """See `ScheduleDriver.block_event_loop`."""
    record("blocked")
    while (_DIRECTORY / "block").exists():
        time.sleep(0.01)


def job(due):
    record("start", due)
    seconds = 0.02
    with suppress(FileNotFoundError):  # See `ScheduleDriver.prolong_next_run`.
        seconds = float((_DIRECTORY / "prolong").rename(_DIRECTORY / "prolonged").read_text())
        record("prolonged", due)
    time.sleep(seconds)
    record("end", due)
