"""One host of the drill: a daemon with a leader hook. Marker files in its working directory cause its faults."""

import errno
import logging
import os
import sys
import threading
import time
from contextlib import suppress

import coord
from coord._consensus.storage.files import OsFiles
from coord._reporting import monitor
from coord._reporting import work_problems as work

logging.basicConfig(level=logging.WARNING)
if sys.argv[1] == "short":
    monitor.LASTING_SECONDS = 1.0
    monitor._WORK_SECONDS = monitor._WORK_SECONDS_MAX = 0.5
    work.LONG_WAIT_SECONDS = 3.0
    work.VACANT_SECONDS = 1.0


def create_unless_full(files, path, size, create=OsFiles.create):
    if os.path.exists("full"):
        raise OSError(errno.ENOSPC, "No space left on device")
    return create(files, path, size)


OsFiles.create = create_unless_full
here = coord.from_env(stop_on_sigterm=True)
if not os.path.exists("hookless"):
    here.on_leader(lambda leadership: leadership.stopping.wait())


@here.locked("billing", timeout=0.5)
def bill():
    while os.path.exists("hang"):
        time.sleep(0.1)


def call():
    while True:
        time.sleep(0.2)
        with suppress(coord.CoordError):
            if os.path.exists("hang"):
                bill()


here.start()
for _ in range(2):
    threading.Thread(target=call, daemon=True).start()
here.wait()
