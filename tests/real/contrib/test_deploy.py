"""fixed-machines.md: the systemd unit, run as three machines. The tests in `k8s` cover the StatefulSet."""

import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from real.contrib.machines import RESTART, SAVE, UNIT, Machines, unit_command, unit_setting, unit_variables
from support.pages import run_shell, shell_variables
from support.server import Server
from support.waiting import MAX_WAIT, until

pytest.importorskip("gunicorn")
pytestmark = [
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
    save = f"COORD_DATA_DIR=1/state {SAVE}"
    assert "confirmed by a quorum" in run_shell(save, directory)
    check_failover(servers)


def start_host(machines: Machines, number: int, **variables: str) -> Server:
    return machines.start(number, unit_command(), unit_variables(f"web-{number}") | variables)


def start_group(machines: Machines) -> list[Server]:
    servers = [start_host(machines, number) for number in (1, 2, 3)]
    for number in 1, 2, 3:
        await_ready(machines, number)
    assert [server.get() for server in servers] == [1, 2, 3]
    return servers


def await_ready(machines: Machines, number: int) -> None:
    def is_ready() -> bool:
        with suppress(OSError), closing(HTTPConnection(machines.metrics_address(number), timeout=MAX_WAIT)) as web:
            web.request("GET", "/readyz")
            return web.getresponse().status == 200
        return False

    until(is_ready, f"machine {number} is ready")


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
def test_the_rolling_restart_keeps_a_quorum(machines: Machines, directory: Path) -> None:
    servers = start_group(machines)
    # The test reads each request for a restart, and answers when it has started the server again.
    shims = """
        ssh() { shift 2; "$@"; }
        systemctl() { echo "$1 ${host#web-}"; read -r started; }
        curl() { command curl --noproxy '*' --unix-socket "${host#web-}/http" "$@"; }
    """
    script = shims + RESTART.replace("/opt/orders/.venv/bin/", "").replace("/var/lib/orders", "${host#web-}/state")

    def restart_all(script: str) -> tuple[list[int], str]:
        restarted = []
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(["sh", "-c", script], cwd=directory, env=shell_variables(directory), **pipes) as shell:
            for line in shell.stdout:
                if line.startswith("restart "):
                    number = int(line.split()[1])
                    assert servers[number - 1].stop() == 0
                    assert servers[number % 3].get() > 3, "the other machines serve meanwhile"
                    servers[number - 1] = start_host(machines, number)
                    restarted.append(number)
                    print(file=shell.stdin, flush=True)
        return restarted, line.strip()

    restarted, last_line = restart_all(script)
    assert restarted == [1, 2, 3] and int(last_line) >= 9

    assert servers[2].stop() == 0
    until(lambda: "member down: web-3" in run_shell("coord status -d 1/state || true", directory), "the problem")
    assert restart_all(script.replace("--wait 5m", "--wait 1s")) == ([], "The restart has stopped at web-1.")


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd here")
def test_systemd_accepts_the_unit(directory: Path) -> None:
    unit = re.sub(r"/opt/\S+/gunicorn", sys.executable, UNIT).replace("/opt/orders", str(directory))
    (directory / "orders.service").write_text(unit)
    done = subprocess.run(["systemd-analyze", "verify", directory / "orders.service"], capture_output=True, text=True)
    assert [line for line in done.stderr.splitlines() if "orders.service" in line] == []
