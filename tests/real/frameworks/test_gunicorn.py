"""Real gunicorn, with and without --preload, through a reload and a killed worker."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

import coord
from frameworks.server import Server

pytest.importorskip("gunicorn")


@pytest.mark.parametrize(
    ("preload", "kind"),
    [
        (True, "sync"),
        (False, "gthread"),
        pytest.param(True, "gevent", marks=pytest.mark.slow),
        pytest.param(False, "gevent", marks=pytest.mark.slow),
    ],
)
def test_workers_share_one_member(directory: Path, preload: bool, kind: str) -> None:
    options = ["--workers", "3", "--worker-class", kind, "--threads", "1" if kind == "sync" else "4"]
    # A gevent worker that has just started waits for this whole timeout, even if it has no requests.
    more = ["--graceful-timeout", "3", *["--preload"] * preload]
    with Server(directory, "gunicorn", "frameworks.wsgi", "--bind", "unix:{socket}", *options, *more) as server:
        seen, asked = server.ask_all(3)
        # All workers are replaced.
        server.process.send_signal(signal.SIGHUP)
        _, again = server.ask_all(3, seen)
        requests = asked + again
        # The lock's holder is killed, and another worker acquires the lock long before the session would expire.
        holder = server.get("/hold")
        assert holder["hold"]
        os.kill(holder["pid"], signal.SIGKILL)
        answer = server.get("/hold")
        requests += 2
        assert answer["hold"]
        # On a slow machine an old worker's graceful timeout ends requests that wait for the member's move.
        assert requests <= answer["count"] <= requests + len(server.lost)
        assert server.stop() == 0, server.log()
        assert "Traceback" not in server.log()
    with coord.open(data_dir=server.data, registry=None) as here:
        assert here.config["count"] == answer["count"]
        assert here.lock("x").acquire(blocking=False), "a graceful stop releases the lock"
