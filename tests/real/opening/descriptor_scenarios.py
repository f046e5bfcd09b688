"""Forks at different moments, and lists the file descriptors of each child. `fork_scenarios.py` runs these."""

import os
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import suppress

import coord
from real.opening.scenario import in_child, open_here, scenario
from support.ports import free_port
from support.waiting import MAX_WAIT, until

#: libzmq's internal descriptors, which stay open if another thread opened a file when they were created.
_INERT = ("anon_inode:[eventfd]", "anon_inode:[eventpoll]")


def descriptors() -> dict[int, str]:
    found = {}
    for number in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):
            name = os.readlink(f"/proc/self/fd/{number}")
            # A fork may coincide with a short read of /proc. The only file there that coord keeps open is statm.
            if not name.startswith("/proc/") or name.endswith("/statm"):
                found[int(number)] = name
    return found


def checker(ignored: tuple[str, ...] = _INERT) -> Callable[[], None]:
    """Return a function that forks, and fails if the child has a descriptor that this process does not have now."""
    before = set(descriptors().items())

    def check() -> None:
        # The one expected descriptor is the pipe that `in_child` opens.
        kept = [name for _, name in set(descriptors().items()) - before if name not in ignored]
        assert [name.partition(":")[0] for name in kept] == ["pipe"], kept

    return lambda: in_child(check)


def fork_during(event: str, matches: Callable[..., bool], act: Callable[[], object], check: Callable[[], None]) -> None:
    """Pause the first thread that raises the audit `event` during `act`, and run `check` meanwhile."""
    paused, resume = threading.Event(), threading.Event()

    def hook(name: str, arguments: tuple[object, ...]) -> None:
        if name == event and not paused.is_set() and matches(*arguments):
            paused.set()
            resume.wait(MAX_WAIT)

    sys.addaudithook(hook)
    thread = threading.Thread(target=act)
    thread.start()
    assert paused.wait(MAX_WAIT)
    try:
        check()
    finally:
        resume.set()
    thread.join()


@scenario
def a_child_has_no_descriptor_of_a_running_handle() -> None:
    check = checker(ignored=())
    here = open_here()
    here.config["k"] = 1
    check()


@scenario
def a_child_has_no_connection_of_a_member_with_peers_commands_and_scrapes() -> None:
    command, scrape = socket.socket(socket.AF_UNIX), socket.socket()
    peers = {name: f"tcp://127.0.0.1:{free_port()}" for name in "ab"}
    port = free_port()
    check = checker()
    here = open_here(name="a", bind=peers["a"], peers=peers, metrics=f"127.0.0.1:{port}")
    with coord.Node("b", bind=peers["b"], peers=peers, data_dir="b", options=here.options, registry=None):
        here.config["k"] = 1
        command.connect("data/control.sock")
        scrape.connect(("127.0.0.1", port))
        until(lambda: sum("request" in thread.name for thread in threading.enumerate()) == 2, "both are accepted")
        # libzmq reports a new connection asynchronously. Another write makes both members read those reports.
        here.config["k"] = 2
        check()


@scenario
def a_child_has_no_descriptor_of_a_start() -> None:
    check, here = checker(), open_here(lazy=True)
    fork_during("os.truncate", lambda *arguments: True, here.start, check)


@scenario
def a_child_has_no_descriptor_of_a_takeover() -> None:
    check, first = checker(), open_here()
    open_here()
    fork_during("os.truncate", lambda *arguments: True, first.stop, check)


@scenario
def a_child_has_no_descriptor_of_a_snapshot() -> None:
    check, here = checker(), open_here(options={"snapshot_entries": 10})

    def write() -> None:
        for number in range(30):
            here.config["k"] = number

    fork_during("os.rename", lambda old, new, *rest: "snap" in new, write, check)


@scenario
def a_child_has_no_descriptor_of_a_stop() -> None:
    check, here = checker(), open_here()
    fork_during("os.remove", lambda path, *rest: "alive-" in path, here.stop, check)
