"""A forked child uses its parent's config map, locks and elections, and prints the results.

Run as a program: `python -m real.opening.inheriting DIRECTORY`.
"""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from threading import Barrier

import coord
from support.node_group import STEADY
from support.waiting import until


def say(what: str, found: object) -> None:
    print(f"{what}: {found}", flush=True)


def main(directory: str) -> None:
    # Long timeouts, so that a busy machine ends no session or call.
    options = replace(STEADY, session_ttl=300.0, default_timeout=60.0)
    here = coord.open(data_dir=directory, options=options, registry=None, on_fork="attach")
    config, lock, election = here.config, here.lock("x"), here.election("boss", lock_delay=0.0)
    who = "parent"
    led: list[str] = []
    job = here.leader_only("jobs")(lambda: "done")
    election.on_elected(lambda leadership: (yield led.append(who)))
    election.volunteer()
    until(lambda: led, "the parent leads")
    config["k"] = 1
    hold = lock.acquire()
    assert hold is not None
    to_child, to_parent = os.pipe(), os.pipe()
    pid = os.fork()
    # Closing the unused end turns the exit of the other process into EOF.
    os.close(to_parent[1] if pid else to_child[1])
    if pid:
        os.read(to_parent[0], 1)
        hold.release()
        os.write(to_child[1], b"1")
        os.read(to_parent[0], 1)
        here.stop()
        os.write(to_child[1], b"2")
        assert os.waitpid(pid, 0)[1] == 0
        return
    try:
        who = "child"
        led.clear()
        together = Barrier(8)

        def read(number: int) -> int:
            together.wait()
            found: int = here.config["k"]
            return found

        with ThreadPoolExecutor(8) as threads:
            found = list(threads.map(read, range(8)))
        say("config", config["k"])
        say("lock of the parent", lock.acquire(timeout=0.05))
        os.write(to_parent[1], b"1")
        os.read(to_child[0], 1)
        with lock as mine:
            say("lock once it is free", mine.held())
        say("8 threads at once", found)
        grandchild = os.fork()
        if not grandchild:
            say("grandchild", here.config["k"])
            os._exit(0)
        os.waitpid(grandchild, 0)
        grandchild = os.fork()
        if not grandchild:
            # The job is this grandchild's first use of the handle.
            say("grandchild's job", until(job, "the grandchild leads"))
            os._exit(0)
        os.waitpid(grandchild, 0)
        say("leader while the parent lives", led or "parent")
        os.write(to_parent[1], b"2")
        os.read(to_child[0], 1)
        until(lambda: led, "the child leads")
        say("leader after the parent", led[0])
        here.stop()
    except BaseException as error:
        print(repr(error), flush=True)
        os._exit(1)
    os._exit(0)


if __name__ == "__main__":
    main(sys.argv[1])
