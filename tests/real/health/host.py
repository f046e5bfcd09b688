"""One host of the drill: a daemon with a leader hook. Marker files beside its data directory cause its faults."""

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


def has(marker):
    return os.path.exists(f"{os.environ['COORD_DATA_DIR']}.{marker}")


def create_unless_full(files, path, size, create=OsFiles.create):
    if has("full"):
        raise OSError(errno.ENOSPC, "No space left on device")
    return create(files, path, size)


OsFiles.create = create_unless_full
here = coord.from_env(stop_on_sigterm=True)
if not has("hookless"):
    here.on_leader(lambda leadership: leadership.stopping.wait())


@here.locked("billing", timeout=0.5)
def bill():
    while has("hang"):
        time.sleep(0.1)


def call():
    while True:
        time.sleep(0.2)
        with suppress(coord.CoordError):
            if has("hang"):
                bill()


here.start()
for _ in range(2):
    threading.Thread(target=call, daemon=True).start()
here.wait()
