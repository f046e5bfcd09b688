"""gevent is supported, and eventlet is rejected."""

from __future__ import annotations

from pathlib import Path

import pytest

from real.contrib.green_libraries import available
from support.server import Server, run
from support.waiting import until


def test_gevent(directory: Path) -> None:
    available("gevent")
    assert run("-m", "gevent.monkey", "--module", "real.contrib.greenlets", str(directory / "d")).splitlines() == [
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


RELOADED = """
from gevent import monkey
monkey.patch_all()
import os, sys
import coord, flask, gevent
from coord.contrib.flask import Coord

gevent.__version__ = sys.argv[1]
here = coord.from_env(data_dir=os.environ["DATA"])
app = flask.Flask(__name__)
Coord(here, app)
here.on_leader(lambda leadership: (yield print("the work runs", flush=True)))
app.run(port=0, debug=sys.argv[2] == "True")
"""


@pytest.mark.parametrize(
    ("version", "reloads", "warnings"),
    [
        ("25.5.1", True, 1),
        pytest.param("25.8.1", True, 0, marks=pytest.mark.slow),
        pytest.param("25.5.1", False, 0, marks=pytest.mark.slow),
    ],
)
def test_warns_if_gevent_would_abort_a_reload(directory: Path, version: str, reloads: bool, warnings: int) -> None:
    available("gevent")
    available("flask")
    (directory / "shop.py").write_text(RELOADED)
    with Server(directory, "shop", version, str(reloads), cwd=directory) as server:
        until(lambda: "the work runs" in server.log())
        assert server.log().count("Upgrade to gevent 25.8.1") == warnings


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
    assert run("-W", "ignore", "-c", EVENTLET).count("eventlet has monkey-patched the threads of this process") == 2
