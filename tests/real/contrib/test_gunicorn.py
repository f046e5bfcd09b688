"""Real gunicorn, with and without --preload, through a reload and a killed worker."""

import os
import signal
from pathlib import Path

import pytest

import coord
from support.server import Server
from support.server_options import PRELOAD
from support.slow import slow
from support.waiting import until

pytest.importorskip("gunicorn")


def _exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


@pytest.mark.parametrize(
    ("preload", "kind"),
    [(True, "sync"), *slow((False, "gthread"), (True, "gevent"), (False, "gevent"))],
)
def test_workers_share_one_member(directory: Path, preload: bool, kind: str) -> None:
    options = ["--workers", "3", "--worker-class", kind, "--threads", "1" if kind == "sync" else "4"]
    options += PRELOAD.split() * preload
    with Server(directory, "gunicorn", "real.contrib.wsgi", "--bind", "unix:{socket}", *options) as server:
        seen, asked = server.ask_all(3)
        # All workers are replaced.
        server.process.send_signal(signal.SIGHUP)
        new, again = server.ask_all(3, seen)
        until(lambda: not any(map(_exists, seen)), "the exit of the old workers")
        requests = asked + again
        # The lock's holder is killed, and another worker acquires the lock long before the session would expire.
        holder = server.get("/hold")
        assert holder["hold"]
        os.kill(holder["pid"], signal.SIGKILL)
        assert server.get("/hold")["hold"]
        # A worker that is still starting misses the signal to stop, so wait for the holder's replacement.
        _, again = server.ask_all(1, new)
        answer = server.get()
        requests += again + 3
        # An old worker may exit without responding to a request that it has accepted.
        assert requests <= answer["count"] <= requests + len(server.lost)
        assert server.stop() == 0, server.log()
        assert "Traceback" not in server.log()
    with coord.open(data_dir=server.data, registry=None) as here:
        assert here.config["count"] == answer["count"]
        assert here.lock("x").acquire(blocking=False), "a graceful stop releases the lock"
