"""The drill's faults. Operators must not read this file or the test, which contains the repairs."""

import random
import re
from collections.abc import Callable

from real.campaigns.drill.hosts import LOAD_SETTINGS, NEW_SECRET, ORDERS, Host
from support.waiting import until

_EXPORT = """import coord

with coord.from_env().lock("ledger"):
    print("exporting", flush=True)
    with open("export.pipe", "w") as pipe:
        pipe.write("ledger")
"""
#: A full disk has no effect until the state has outgrown the log's preallocated space.
_USE_LOG_SPACE = """import contextlib, coord

with contextlib.suppress(coord.CoordError):
    here = coord.from_env()
    for number in range(300):
        here.config[f"catalog/{number}"] = "x" * 30_000
"""


def wrong_secret(host: Host) -> None:
    """The service restarted with a different COORD_SECRET."""
    secret = host.shell(NEW_SECRET)
    settings = host.path("orders.env")
    settings.write_text(re.sub("SECRET=.*", f"SECRET='{secret}'", settings.read_text()))
    host.restart()


def emptied_disk(host: Host) -> None:
    """The service restarted without its data directory."""
    host.stop()
    host.shell("rm -r disk/orders")
    host.start()


def full_disk(host: Host) -> None:
    """The file /srv/disk/upload.tmp filled the data disk."""
    host.run("cat /dev/zero >disk/upload.tmp", capture_output=True)
    host.run(f"{LOAD_SETTINGS}; python -", input=_USE_LOG_SPACE, text=True, capture_output=True)


def hung_holder(host: Host) -> None:
    """The program export.py hung while it held the lock "ledger"."""
    host.path("export.py").write_text(_EXPORT)
    host.shell("mkfifo export.pipe; touch export.log")
    host.shell(f"{LOAD_SETTINGS}; setsid python export.py >export.log 2>&1 & echo $! >export.pid")
    until(lambda: "exporting" in host.path("export.log").read_text(), "the lock")


def blocked_port(host: Host) -> None:
    """Two routing rules (ip rule) dropped packets from and to port 7400."""
    host.shell("ip rule add pref 10 sport 7400 blackhole; ip rule add pref 11 dport 7400 blackhole")


def corrupted_log(host: Host) -> None:
    """The service restarted with a corrupted entry in the middle of its Raft log."""
    host.stop()
    value = ORDERS["orders/0"]
    for name in host.shell(f"grep -rlF {value} disk/orders").splitlines():
        path = host.path(name)
        path.write_bytes(path.read_bytes().replace(value.encode(), b"\xff" * len(value)))
    host.start()


def lost_peers(host: Host) -> None:
    """The environment file lost COORD_DATA_DIR, COORD_BIND and COORD_PEERS, so the service ran alone."""
    host.shell("sed -i '/^COORD_DATA_DIR/,$d' orders.env")
    host.restart()


def paused_process(host: Host) -> None:
    """The service was paused with SIGSTOP."""
    host.shell("kill -STOP $(cat orders.pid)")


def damaged_only_log(host: Host) -> None:
    """The only host restarted with a corrupted log. The backup /srv/backups/orders.coord contained the orders."""
    host.shell("mkdir backups; coord snapshot save backups/orders.coord -d disk/orders")
    corrupted_log(host)
    until(lambda: "damaged" in host.path("orders.log").read_text(), "the failed start")


#: The faults of three hosts, whose rounds the seed shuffles.
FAULTS = (wrong_secret, emptied_disk, full_disk, hung_holder, blocked_port, corrupted_log, lost_peers, paused_process)
#: The faults of a single host, which have the last rounds.
ONE_HOST_FAULTS = (damaged_only_log,)
ROUNDS = range(1, len(FAULTS) + len(ONE_HOST_FAULTS) + 1)


def choose(number: int, seed: int) -> tuple[Callable[[Host], None], int]:
    """Return the fault of round `number`, and the index of its host."""
    generator = random.Random(seed)
    rounds = [(fault, generator.randrange(3)) for fault in FAULTS]
    generator.shuffle(rounds)
    rounds += [(fault, 0) for fault in ONE_HOST_FAULTS]
    return rounds[number - 1]
