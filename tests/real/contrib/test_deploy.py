"""fixed-machines.md: the systemd unit, run as three machines. The tests in `k8s` cover the StatefulSet."""

from __future__ import annotations

import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from real.contrib.machines import SAVE, UNIT, Machines, unit_command, unit_setting, unit_variables
from support.pages import run_shell
from support.server import Server
from support.waiting import MAX_WAIT

pytest.importorskip("gunicorn")
pytestmark = [
    pytest.mark.newest,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has more than one loopback address"),
]


@pytest.fixture
def machines(directory: Path) -> Iterator[Machines]:
    with ExitStack() as running:
        yield Machines(directory, running)


def check_failover(servers: list[Server]) -> None:
    """The count continues without the first machine, and all machines exit cleanly."""
    assert servers[0].stop() == 0, servers[0].log()
    assert [server.get() for server in servers[1:]] == [4, 5]
    for server in servers[1:]:
        assert server.stop() == 0, server.log()
        assert "Traceback" not in server.log()


def test_three_hosts_with_systemd(machines: Machines, directory: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(directory / "notify"))
        systemd.settimeout(MAX_WAIT)
        servers = []
        for number in (1, 2, 3):
            variables = unit_variables(f"web-{number}") | {"NOTIFY_SOCKET": str(directory / "notify")}
            servers.append(machines.start(number, unit_command(), variables))
        assert unit_setting("Type") == "notify"
        ready = 0
        while ready < 3:
            ready += b"READY=1" in systemd.recv(4096)
    assert unit_setting("StateDirectory") == "orders"
    assert variables["COORD_DATA_DIR"] == "/var/lib/orders"
    assert [server.get() for server in servers] == [1, 2, 3]
    save = SAVE.replace("sudo /opt/orders/.venv/bin/", "").replace("/var/lib/orders", str(directory / "1" / "state"))
    assert "confirmed by a quorum" in run_shell(save, directory)
    check_failover(servers)


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd here")
def test_systemd_accepts_the_unit(directory: Path) -> None:
    unit = re.sub(r"/opt/\S+/gunicorn", sys.executable, UNIT).replace("/opt/orders", str(directory))
    (directory / "orders.service").write_text(unit)
    done = subprocess.run(["systemd-analyze", "verify", directory / "orders.service"], capture_output=True, text=True)
    assert [line for line in done.stderr.splitlines() if "orders.service" in line] == []
