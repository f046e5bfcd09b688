"""gevent is supported, and eventlet is rejected."""

from pathlib import Path

from real.contrib.green_libraries import available
from support.server import run


def test_gevent(directory: Path) -> None:
    available("gevent")
    printed = run("-m", "gevent.monkey", "--module", "real.contrib.greenlets", str(directory / "d"), forked=False)
    assert printed.splitlines() == [
        "while it started, others ran: True",
        "while it wrote, others ran: True",
        "a greenlet waits for a lock: True",
        "greenlets excluded each other: True",
        "threads are served as well: True",
        "a greenlet watches: seen",
        "the member serves while a greenlet blocks all others: True",
        "the node was elected once: True",
        "stopped: True",
    ]


EVENTLET = """
import eventlet
eventlet.monkey_patch()
import coord
for start in (coord.Node(registry=None).start, lambda: coord.connect("tcp://127.0.0.1:1", timeout=1)):
    try:
        start()
    except coord.ConfigurationError as error:
        print(error)
"""


def test_eventlet_is_refused() -> None:
    available("eventlet")
    printed = run("-W", "ignore", "-c", EVENTLET, forked=False)
    assert printed.count("eventlet has monkey-patched the threads of this process") == 2
