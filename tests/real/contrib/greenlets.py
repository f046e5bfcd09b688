"""Uses coord in a process that gevent has patched, and prints the results.

Run it with `python -m gevent.monkey --module real.contrib.greenlets DIRECTORY`.
"""

import sys
from dataclasses import replace

import gevent

import coord
from coord._backends.shared import SharedBackend
from real.opening.helper_processes import serves_while_the_gil_is_held
from support.node_group import QUICK
from support.waiting import until


class Ticks:
    """A greenlet that counts how often it is scheduled."""

    def __init__(self) -> None:
        self.count = 0
        gevent.spawn(self._tick)

    def _tick(self) -> None:
        while True:
            gevent.sleep(0.001)
            self.count += 1

    def has_run(self) -> bool:
        """Return whether the greenlet has run since the last call."""
        before, self.count = self.count, 0
        return before > 0


def say(what: str, found: object) -> None:
    print(f"{what}: {found}", flush=True)


def main(directory: str) -> None:
    ticks = Ticks()
    options = replace(QUICK, session_ttl=300.0, default_timeout=60.0)
    node = coord.Node(data_dir=directory, options=options, registry=None)
    with node:
        assert isinstance(node._backend, SharedBackend)
        say("while it started, others ran", ticks.has_run())
        for number in range(20):
            node.config["k"] = number
        say("while it wrote, others ran", ticks.has_run())
        hold = node.lock("x").acquire()
        assert hold is not None
        waiter = gevent.spawn(node.lock("x").acquire)
        say("a greenlet waits for a lock", waiter.join(0.1) is None and not waiter.ready())
        hold.release()
        waiter.get(30).release()

        def add() -> None:
            for _ in range(10):
                with node.lock("one at a time"):
                    before = node.config.get("sum", 0)
                    gevent.sleep(0)
                    node.config["sum"] = before + 1

        gevent.joinall([gevent.spawn(add) for _ in range(10)], raise_error=True)
        say("greenlets excluded each other", node.config["sum"] == 100)
        # gevent's pool for blocking calls has real threads.
        threads = gevent.get_hub().threadpool
        for thread in [threads.spawn(node.config.update, "sum", lambda value: value + 1) for _ in range(20)]:
            thread.get()
        say("threads are served as well", node.config["sum"] == 120)
        watch = node.config.watch("w")
        seen = gevent.spawn(next, watch)
        gevent.sleep(0)
        node.config["w"] = "seen"
        say("a greenlet watches", seen.get(30).value)
        watch.close()
        led: list[int] = []
        node.on_leader(lambda leadership: (yield led.append(leadership.token)))
        until(lambda: led, "the node leads")
        say("the member serves while a greenlet blocks all others", serves_while_the_gil_is_held(directory))
        say("the node was elected once", node.config.get("from outside", linearizable=True) and len(led) == 1)
    say("stopped", True)


if __name__ == "__main__":
    main(sys.argv[1])
