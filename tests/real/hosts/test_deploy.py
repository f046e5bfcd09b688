"""docs/deploy.md: three machines, each on a loopback address of its own, set up by the very files that it shows.

What differs: ports are free ones, and gunicorn is the one that runs these tests and listens on a Unix socket.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from hosts.server import PATIENCE, Server, environment
from node.group import until
from pages import blocks, read, typed
from ports import free_addresses

yaml = pytest.importorskip("yaml")
pytest.importorskip("gunicorn")
pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has more than one loopback address")

PAGE = read("deploy")
MODULE, APP, _ = blocks(PAGE)
KEY, _, _, _, SAVE = blocks(PAGE, "sh")
(UNIT,) = blocks(PAGE, "ini")
SERVICE, PODS, BUDGET = yaml.safe_load_all(blocks(PAGE, "yaml")[0])


class Machines:
    """Numbers 1 to 3, at 127.0.0.1 to 127.0.0.3."""

    def __init__(self, folder: Path, running: ExitStack) -> None:
        addresses = free_addresses()
        self._folder, self._running = folder, running
        self._ports = {port: next(addresses).rpartition(":")[2] for port in ("7400", "9464")}
        typed(KEY, folder)
        assert PAGE.count("$(tail -n 1 orders.key)") == 2
        self._secret = typed("tail -n 1 orders.key", folder).strip()

    def start(self, number: int, command: list[str], variables: dict[str, str]) -> Server:
        place = self._folder / str(number)
        place.mkdir()
        for code in (MODULE, APP):
            for port, free in self._ports.items():
                code = code.replace(f"0.0.0.0:{port}", f"127.0.0.{number}:{free}")
            (place / code.split()[1]).write_text(code)
        variables = {
            **variables,
            "COORD_SECRET": self._secret,
            "MEMBERS": self.as_here(variables["MEMBERS"]),
            "STATE_DIRECTORY": str(place / "state"),
            "PYTHONPATH": os.pathsep.join([str(place), environment()["PYTHONPATH"]]),
        }
        command = [part.replace("0.0.0.0:8000", "unix:{socket}") for part in command]
        return self._running.enter_context(Server(place, *command, variables=variables))

    def as_here(self, text: str) -> str:
        """What the page says, with addresses that there are."""
        return text.replace("10.0.0.", "127.0.0.").replace(":7400", f":{self._ports['7400']}")

    def answers(self, number: int, path: str) -> bool:
        """What a probe finds."""
        try:
            with urllib.request.urlopen(f"http://127.0.0.{number}:{self._ports['9464']}{path}", timeout=PATIENCE):
                return True
        except OSError:
            return False


@pytest.fixture
def machines(folder: Path) -> Iterator[Machines]:
    with ExitStack() as running:
        yield Machines(folder, running)


def check_group(servers: list[Server]) -> None:
    """They count together, go on without one of them, and end well."""
    assert [server.get() for server in servers] == [1, 2, 3]
    assert servers[0].stop() == 0, servers[0].log()
    assert [server.get() for server in servers[1:]] == [4, 5]
    for server in servers[1:]:
        assert server.stop() == 0, server.log()
        assert "Traceback" not in server.log()


def test_three_hosts_with_systemd(machines: Machines, folder: Path) -> None:
    def setting(name: str) -> str:
        (value,) = re.findall(rf"^{name}=(.*)$", UNIT, re.MULTILINE)
        return str(value)

    program, *arguments = shlex.split(setting("ExecStart"))
    assert program.endswith(".venv/bin/gunicorn")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(folder / "notify"))
        systemd.settimeout(PATIENCE)
        servers = []
        for number in (1, 2, 3):
            variables = shlex.split(setting("Environment").replace("%H", f"web-{number}"))
            given = dict(variable.split("=", 1) for variable in variables)
            given["NOTIFY_SOCKET"] = str(folder / "notify")
            servers.append(machines.start(number, ["gunicorn", *arguments], given))
        assert setting("Type") == "notify"
        ready = 0
        while ready < 3:
            ready += b"READY=1" in systemd.recv(4096)
    assert setting("StateDirectory") == "orders"
    save = SAVE.replace("sudo /opt/orders/.venv/bin/", "").replace("/var/lib/orders", str(folder / "1" / "state"))
    assert "confirmed by a quorum" in typed(save, folder)
    check_group(servers)


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd here")
def test_systemd_takes_the_unit(folder: Path) -> None:
    unit = re.sub(r"/opt/\S+/gunicorn", sys.executable, UNIT).replace("/opt/orders", str(folder))
    (folder / "orders.service").write_text(unit)
    done = subprocess.run(["systemd-analyze", "verify", folder / "orders.service"], capture_output=True, text=True)
    assert [line for line in done.stderr.splitlines() if "orders.service" in line] == []


def test_three_pods(machines: Machines) -> None:
    pod = PODS["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    name, variables = PODS["metadata"]["name"], {each["name"]: each for each in container["env"]}
    assert variables.keys() == set(re.findall(r'os\.environ\["(\w+)"\]', MODULE))
    assert variables["MEMBERS"]["value"] == f"{name}-{{0..2}}.{SERVICE['metadata']['name']}:7400"
    assert variables["MEMBER"]["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name"
    assert variables["STATE_DIRECTORY"]["value"].startswith(container["volumeMounts"][0]["mountPath"] + "/")
    labels = PODS["spec"]["template"]["metadata"]["labels"]
    assert labels == SERVICE["spec"]["selector"] == BUDGET["spec"]["selector"]["matchLabels"]

    # There is no name server for pods here.
    found = f"{name}-{{0..2}}=tcp://127.0.0.{{1..3}}:7400"

    def start(number: int) -> Server:
        return machines.start(number, container["command"], {"MEMBER": f"{name}-{number - 1}", "MEMBERS": found})

    def probe(number: int) -> dict[str, bool]:
        return {kind: machines.answers(number, container[kind]["httpGet"]["path"]) for kind in probes}

    probes = ("livenessProbe", "readinessProbe")
    servers = [start(1)]
    until(lambda: probe(1) == {"livenessProbe": True, "readinessProbe": False}, "it is alive, and waits for the others")
    assert PODS["spec"]["podManagementPolicy"] == "Parallel"
    servers += [start(2), start(3)]
    until(lambda: all(all(probe(number).values()) for number in (1, 2, 3)), "all are ready")
    check_group(servers)
