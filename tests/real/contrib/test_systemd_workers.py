"""The unit of health-checks.md for a server with workers. A socket receives the notifications in place of systemd."""

import re
import shutil
import socket
import struct
import subprocess
import sys
from collections import Counter
from contextlib import contextmanager

import pytest

from support.pages import blocks, read
from support.server import Server
from support.server_options import PRELOAD, UVICORN, UWSGI, checked
from support.slow import slow
from support.waiting import MAX_WAIT

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="platform: systemd runs only on Linux"),
]

(UNIT,) = blocks(read("health-checks"), "ini")
SETTINGS = dict(line.split("=", 1) for line in UNIT.splitlines()[1:])
GUNICORN = re.sub(r"--workers \d+ --bind \S+", "--workers 2 --bind unix:{socket}", SETTINGS["ExecStart"].split("/")[-1])
SERVERS = {
    "gunicorn": (GUNICORN, ["gunicorn"]),
    "preload": (f"{GUNICORN} {PRELOAD}", ["gunicorn"]),
    "gevent": (f"{GUNICORN} -k gevent", ["gunicorn", "gevent"]),
    "uwsgi": (f"{UWSGI} --module app:app", ["pyuwsgi"]),
    "uvicorn": (f"{UVICORN} --workers 2 app:asgi", ["uvicorn"]),
}
#: Like systemd, names the main process between the fork and the exec.
LAUNCHER = """
import os, sys
os.environ["WATCHDOG_PID"] = str(os.getpid())
os.execv(sys.executable, [sys.executable, "-m", *sys.argv[1:]])
"""
APP = """
import coord, coord.contrib.asgi, coord.contrib.wsgi
from coord.contrib import systemd

here = coord.from_env(registry=None)
systemd.notify(here)

def app(environ, start_response):
    start_response("200 OK", [])
    return [b"0"]

async def without_lifespan(scope, receive, send):
    pass

asgi = coord.contrib.asgi.Middleware(without_lifespan, here)
coord.contrib.wsgi.serve(here)
"""


@contextmanager
def service(directory, kind, **variables):
    """Yield a function that returns the sender and the lines of the next notification that systemd would accept."""

    def receive():
        while True:
            text, ((_, _, credentials),), _, _ = listener.recvmsg(4096, socket.CMSG_SPACE(12))
            sender, _, _ = struct.unpack("3i", credentials)
            if sender == server.process.pid or SETTINGS.get("NotifyAccess") == "all":
                return sender, text.decode().splitlines()

    command, modules = SERVERS[kind]
    for name in modules:
        pytest.importorskip(name)
    (directory / "launcher.py").write_text(LAUNCHER)
    (directory / "app.py").write_text(APP)
    variables |= {"NOTIFY_SOCKET": str(directory / "notify"), "WATCHDOG_USEC": f"{SETTINGS['WatchdogSec']}000000"}
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        listener.bind(variables["NOTIFY_SOCKET"])
        listener.settimeout(MAX_WAIT)
        with Server(directory, "launcher", *checked(command), variables=variables, cwd=directory) as server:
            yield receive


def await_pings(receive, senders, count):
    """Wait until `senders` processes have each sent `count` pings."""
    pings = Counter()
    while sum(each >= count for each in pings.values()) < senders:
        sender, lines = receive()
        pings[sender] += "WATCHDOG=1" in lines


@pytest.mark.parametrize("kind", ["gunicorn", *slow("preload", "gevent", "uwsgi", "uvicorn")])
def test_every_worker_reports_readiness_and_then_pings(directory, kind):
    with service(directory, kind, COORD_DATA_DIR=str(directory / "data")) as receive:
        ready = set()
        while len(ready) < 2:
            sender, lines = receive()
            if "READY=1" in lines and any(re.search("leads its group|follows its Raft leader", line) for line in lines):
                ready.add(sender)
        await_pings(receive, 2, 3)


@pytest.mark.parametrize("kind", ["preload", *slow("gunicorn", "gevent", "uwsgi", "uvicorn")])
def test_workers_that_wait_for_their_group_ping(directory, kind):
    with service(directory, kind, COORD_ENDPOINTS=f"ipc://{directory}/absent") as receive:
        await_pings(receive, 2, 2)


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="needs Debian's package systemd")
def test_systemd_accepts_the_unit(directory):
    unit = re.sub(r"/opt/\S+/gunicorn", sys.executable, UNIT).replace("/opt/orders", str(directory))
    (directory / "orders.service").write_text(unit)
    done = subprocess.run(["systemd-analyze", "verify", directory / "orders.service"], capture_output=True, text=True)
    assert [line for line in done.stderr.splitlines() if "orders.service" in line] == []
