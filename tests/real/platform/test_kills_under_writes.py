"""Workers share a data directory with an awkward path, and lose no acknowledged write when the member is killed."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import coord
from coord._consensus.storage.recovery import is_segment_name
from coord._consensus.storage.snapshots import is_snapshot_name
from support.checkout import search_path
from support.waiting import LONG_WAIT, MAX_WAIT, until

pytestmark = pytest.mark.ported

KILLS = 3
#: Text mode would translate or stop at these bytes.
PADDING = b"\r\n\x1a\n" * 500
WORKER = f"""
import itertools, os, sys, threading, coord

options = coord.Options(snapshot_entries=40, wal_segment_bytes=65536)
here = coord.from_env(options=options, registry=None)
here.start(timeout={LONG_WAIT})
stopping = threading.Event()
threading.Thread(target=lambda: (os.read(0, 1), stopping.set()), daemon=True).start()
with open(os.path.join(sys.argv[1], str(os.getpid())), "wb", buffering=0) as journal:
    for number in itertools.count():
        key = f"{{os.getpid()}}/{{number}}"
        try:
            here.config.put("padding", {PADDING!r})
            here.config.put(key, number)
        except (coord.Unavailable, coord.OutcomeUnknown):
            pass
        else:
            journal.write(key.encode() + b"\\n")
        if stopping.wait(0.005):
            break
here.stop()
"""


def acknowledged(journal: Path) -> list[str]:
    return journal.read_text("ascii").split("\n")[:-1]


def wait_for_progress(data: Path, journals: list[Path]) -> None:
    """Wait for a new snapshot, a new log segment, and new writes by each worker."""
    old_names = set(os.listdir(data))
    old_counts = {journal: len(acknowledged(journal)) for journal in journals}
    # The first acknowledgement may have been sent before the kill.
    until(lambda: all(len(acknowledged(one)) > count + 1 for one, count in old_counts.items()), "writes", LONG_WAIT)
    until(lambda: any(map(is_snapshot_name, set(os.listdir(data)) - old_names)), "a snapshot", LONG_WAIT)
    until(lambda: any(map(is_segment_name, set(os.listdir(data)) - old_names)), "a segment", LONG_WAIT)


def test_no_acknowledged_write_is_lost(tmp_path):
    data = tmp_path / "Zoë Łoś" / "数据 [1]"
    journals = tmp_path / "journals"
    journals.mkdir()
    environment = {**os.environ, "PYTHONPATH": search_path(), "COORD_DATA_DIR": str(data)}
    with ExitStack() as stack:
        workers = []
        for _ in range(KILLS + 1):
            worker = subprocess.Popen([sys.executable, "-c", WORKER, journals], stdin=subprocess.PIPE, env=environment)
            workers.append(stack.enter_context(worker))
            stack.callback(worker.kill)
        until(lambda: data.exists() and len(os.listdir(journals)) == len(workers), "the workers", LONG_WAIT)
        running = list(journals.iterdir())
        wait_for_progress(data, running)
        for _ in range(KILLS):
            pid = until(lambda: (data / "LOCK").read_text("ascii").strip(), "the member's process")
            os.kill(int(pid), getattr(signal, "SIGKILL", signal.SIGTERM))  # on Windows, SIGTERM cannot be handled
            running = [journal for journal in running if journal.name != pid]
            wait_for_progress(data, running)
        for worker in workers:
            worker.stdin.close()
        assert [worker.wait(LONG_WAIT) for worker in workers].count(0) == len(running)

    expected = {key: int(key.partition("/")[2]) for journal in journals.iterdir() for key in acknowledged(journal)}
    expected["padding"] = PADDING
    with coord.from_env(data_dir=data, registry=None) as here:
        found = dict(here.config.items(timeout=MAX_WAIT))
    assert {key: found.get(key) for key in expected} == expected
