"""The service on one host: a master process that forks workers and replaces those that die, as gunicorn does.

Each worker runs the workload and keeps a status file up to date. The campaign ends a run in two steps, by creating
files: after `REST` the workers stop writing, and after `FINAL` they report the contents of the config map.
"""

import ctypes
import json
import logging
import os
import signal
import sys
import threading
import time
from pathlib import Path
from typing import Any, NoReturn

import coord
from real.campaigns.deployed.workload import Workload
from real.campaigns.faults.clients import PREFIX
from support.waiting import MAX_WAIT

REST, FINAL = "rest", "final"
#: The masters append the id of each worker that has exited to this file.
EXITS = "exits"
#: A short session, so that some faults outlast it; and frequent snapshots, so that a lagging member needs one.
OPTIONS = coord.Options(session_ttl=6.0, snapshot_entries=1000, wal_segment_bytes=1 << 20)
_STATUS_SECONDS = 0.1
_PR_SET_PDEATHSIG = 1

_log = logging.getLogger("service")


def write_json(path: Path, value: Any) -> None:
    """Replace the file atomically."""
    draft = path.with_name(f"{path.name}.{os.getpid()}")
    draft.write_text(json.dumps(value))
    draft.replace(path)


def _die_with(parent: int) -> None:
    """Have the kernel kill this process when its parent dies, even if this process is stopped then."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        os._exit(1)


def _crash(error: BaseException | None) -> NoReturn:
    """Exit after an unexpected exception. The campaign fails when a worker dies that it has not killed."""
    _log.critical("unexpected exception", exc_info=error)
    os._exit(1)


class _ExitOnError(logging.Handler):
    """coord logs an error when a member or client stops itself. Another process would take over and hide that."""

    def emit(self, record: logging.LogRecord) -> None:
        os._exit(1)


def _attach(settings: dict[str, Any], cache: list[str]) -> coord.Client:
    keys = coord.Keys(os.environ["COORD_SECRET"])
    common = {"group": "orders", "keys": keys, "options": OPTIONS, "cache": cache, "timeout": MAX_WAIT}
    if "open" in settings:
        return coord.open(**settings["open"], **common)
    return coord.connect(settings["connect"], **common)


def _work(settings: dict[str, Any], slot: str, here: coord.Client) -> NoReturn:
    directory = Path(settings["directory"])
    process, is_cached = f"{slot[0]}/{slot[1:]}-{os.getpid()}", bool(settings["workers"][slot])
    workload = Workload(here, directory, process, settings["seed"], is_cached)
    status: dict[str, Any] = {"pid": os.getpid()}
    while True:
        if "rested" not in status and (directory / REST).exists():
            workload.stop(MAX_WAIT)
            status["rested"] = workload.mark()
        if "final" not in status and (directory / FINAL).exists():
            here.config.get(PREFIX, min_revision=json.loads((directory / FINAL).read_text()), timeout=MAX_WAIT)
            final = {entry.key: [entry.value, entry.revision] for entry in here.config.entries(PREFIX)}
            write_json(directory / f"{slot}.final", final)
            status["final"] = True
        status.update(workload.progress(), leader=here.cluster.leader(), home=here.home)
        write_json(directory / f"{slot}.status", status)
        time.sleep(_STATUS_SECONDS)


def _fork(settings: dict[str, Any], slot: str, cache: list[str], preloaded: coord.Client | None) -> int:
    master = os.getpid()
    if pid := os.fork():
        return pid
    try:
        _die_with(master)
        _work(settings, slot, preloaded or _attach(settings, cache))
    except BaseException as error:
        _crash(error)


def main() -> None:
    settings = json.loads(sys.argv[1])
    _die_with(settings["parent"])
    logging.basicConfig(level=logging.INFO, format="%(created).3f %(process)d %(levelname)s %(name)s %(message)s")
    logging.getLogger().addHandler(_ExitOnError(logging.ERROR))
    threading.excepthook = lambda failure: _crash(failure.exc_value)
    preloaded = _attach(settings, []) if settings.get("open", {}).get("on_fork") == "attach" else None
    slots = {_fork(settings, slot, cache, preloaded): slot for slot, cache in settings["workers"].items()}
    while True:
        pid, status = os.wait()
        slot = slots.pop(pid)
        _log.info("worker %d in slot %s exited with code %d", pid, slot, os.waitstatus_to_exitcode(status))
        with open(Path(settings["directory"]) / EXITS, "a") as exits:
            exits.write(f"{pid}\n")
        slots[_fork(settings, slot, settings["workers"][slot], preloaded)] = slot


if __name__ == "__main__":
    main()
