"""Forks while coordinators are in every state, and prints what the children observed.

Run as a program, so that nothing of the test runner is forked: `python -m real.opening.forking DIRECTORY WAY ROUNDS`.
"""

import json
import multiprocessing
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from typing import Any

import coord
from support.waiting import MAX_WAIT

#: Long timeouts, so that a busy machine ends no session or call.
_OPTIONS = coord.Options(wal_segment_bytes=64 << 10, session_ttl=300.0, default_timeout=60.0)
#: A child is idle once it uses less than 10 % of a core over this many seconds.
_WATCHED_SECONDS = 0.1

WAYS = ("os.fork", "fork", "forkserver", "spawn")
#: The coordinators that a child inherits, each with its own directory: its state in the parent, and `on_fork`.
CASES = [
    (moment, on_fork)
    for moment in ("not started", "idle", "writing", "holding a lock")
    for on_fork in ("raise", "attach")
]

#: The child's result for each case: "attached" or an error name. "spins" is appended if the child stays busy.
Found = list[str]


def expected(forked: bool) -> Found:
    """Return a child's result for each case. A child that is not `forked` opens the directories itself."""
    return [
        "attached" if on_fork == "attach" or moment == "not started" or not forked else "ForkedError"
        for moment, on_fork in CASES
    ]


def place(directory: str, moment: str, on_fork: str) -> str:
    return os.path.join(directory, f"{moment}, {on_fork}")


def open_here(directory: str, **settings: Any) -> coord.Client:
    return coord.open(data_dir=directory, options=_OPTIONS, registry=None, **settings)


def use(heres: list[coord.Client]) -> Found:
    found = [_use(here) for here in heres]
    return found if _rests() else [*found, "spins"]


def _rests() -> bool:
    deadline = time.monotonic() + MAX_WAIT
    while time.monotonic() < deadline:
        before, since = time.process_time(), time.monotonic()
        time.sleep(_WATCHED_SECONDS)
        if time.process_time() - before < (time.monotonic() - since) / 10:
            return True
    return False


def _use(here: coord.Client) -> str:
    try:
        here.config.update("children", lambda count: count + 1, default=0)
        with here.lock("children"):
            return "attached"
    except coord.CoordError as error:
        return type(error).__name__


def child(directory: str, answers: Any) -> None:
    """Run in a `multiprocessing` child. Use the inherited `heres` after a fork, and otherwise open new coordinators."""
    answers.put(use(heres or [open_here(place(directory, *case)) for case in CASES]))


def by_fork(directory: str) -> Found:
    reader, writer = os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            os.write(writer, json.dumps(use(heres)).encode())
        finally:
            os._exit(0)
    os.close(writer)
    with open(reader, "rb") as answers:
        found: Found = json.loads(answers.read())
    os.waitpid(pid, 0)
    return found


def by_multiprocessing(way: str) -> Callable[[str], Found]:
    context = multiprocessing.get_context(way)

    def begin(directory: str) -> Found:
        answers = context.SimpleQueue()
        process = context.Process(target=child, args=(directory, answers))
        process.start()
        found: Found = answers.get()
        process.join()
        return found

    return begin


@contextmanager
def writing(here: coord.Client) -> Iterator[None]:
    """Write continuously from two other threads."""
    over = threading.Event()

    def write(key: str) -> None:
        while not over.wait(0.002):
            here.config[key] = time.monotonic()

    threads = [threading.Thread(target=write, args=(f"busy/{number}",), daemon=True) for number in range(2)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        over.set()
        for thread in threads:
            thread.join()


@contextmanager
def forker(directory: str) -> Iterator[list[coord.Client]]:
    """Yield the coordinators that children inherit, one for each of the `CASES`."""
    os.makedirs(directory, exist_ok=True)
    with ExitStack() as busy:
        made = []
        for moment, on_fork in CASES:
            here = open_here(place(directory, moment, on_fork), on_fork=on_fork, lazy=moment == "not started")
            made.append(here)
            busy.enter_context(
                writing(here)
                if moment == "writing"
                else here.lock("parent's")
                if moment == "holding a lock"
                else nullcontext()
            )
        yield made


heres: list[coord.Client] = []


def main(directory: str, way: str, rounds: int) -> None:
    begin = by_fork if way == "os.fork" else by_multiprocessing(way)
    found = []
    with forker(directory) as made:
        heres.extend(made)
        for number in range(rounds):
            found.append(begin(directory))
            for (moment, _), here in zip(CASES, heres, strict=True):
                if moment != "not started":
                    here.config["parent"] = number
    for here in heres:
        here.config.get("parent", linearizable=True)
        assert here.status().role == "leader"
    counts = [here.config.get("children", 0) for here in heres]
    for here in heres:
        here.stop()
    print(json.dumps({"found": found, "counts": counts}))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
