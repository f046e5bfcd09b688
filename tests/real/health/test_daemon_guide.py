"""Follows docs/guides/daemon.md on loopback, with its program, variables, commands and HAProxy configuration."""

import os
import re
import shlex
import shutil
import subprocess
import sys

import pytest

import coord
from real.health.daemon_programs import PAGE, PROGRAM, PROGRAMS
from real.health.hosts import get
from support.command_line import parsed, run
from support.harness import SECRET
from support.node_group import STEADY
from support.pages import blocks, inline, read
from support.ports import free_port
from support.slow import slow
from support.waiting import LONG_WAIT, MAX_WAIT, until

(UNIT,) = blocks(PAGE, "ini")
(BALANCER,) = blocks(PAGE, "text")
(VARIABLES,) = blocks(PAGE, "sh")
TRANSFER = inline("daemon", "coord election transfer")
#: The guide links to these commands, and gives its own names and directory for them.
(ADD,) = (
    block.replace(" b ", " web-2 ").replace(" c ", " witness ").replace("/var/lib/orders", "/var/lib/alerts")
    for block in blocks(read("fixed-machines"), "sh")
    if "coord member add" in block
)
WITNESS = inline("daemon", "ExecStart=").removeprefix("ExecStart=/opt/alerts/.venv/bin/").split()
HAPROXY = shutil.which("haproxy", path=f"{os.environ['PATH']}{os.pathsep}/usr/sbin")
IPS = {"web-1": "10.0.0.1", "web-2": "10.0.0.2", "witness": "10.0.0.3"}


class GuideHosts:
    """The guide's three hosts, with loopback addresses and temporary directories instead of the printed ones."""

    def __init__(self, harness):
        self._harness = harness
        self.hosts = {name: harness.host(name) for name in IPS}
        self.addresses = {name: f"127.0.0.1:{free_port()}" for name in IPS}
        self.metrics = {name: free_port() for name in IPS}
        self.front = free_port()

    def localized(self, text, name):
        for other, ip in IPS.items():
            text = text.replace(f"{ip}:7400", self.addresses[other])
        text = text.replace("0.0.0.0:7400", self.addresses[name]).replace("0.0.0.0:9464", str(self.metrics[name]))
        text = text.replace("/var/lib/alerts", str(self.hosts[name].data_dir)).replace("%H", name)
        return text.replace("the-last-line-of-alerts.key", SECRET)

    def start_service(self, name, environment_file=VARIABLES):
        settings = self.localized(f"{unit_value('Environment')} {environment_file}", name)
        arguments = ("-m", *WITNESS) if name == "witness" else ("-c", PROGRAM)
        return self.hosts[name].start(*arguments, forked=True, **dict(one.split("=", 1) for one in settings.split()))

    def has_worked(self, name):
        return "sends the alerts" in self.hosts[name].programs[-1].output

    def run(self, block):
        for line in self.localized(block, "web-1").splitlines():
            timeout = () if " ls " in line or " members " in line else ("--timeout", str(MAX_WAIT))
            done = run(*shlex.split(line)[1:], *timeout)
            assert done.returncode == 0, done.stderr

    def start_haproxy(self):
        config = BALANCER.replace("bind :80", f"bind 127.0.0.1:{self.front}").replace("inter 1s", "inter 200ms")
        for name in "web-1", "web-2":
            # The stand-in for the daemon's own port always responds, so only the check can remove a host.
            address = f"127.0.0.1:{free_port()}"
            config = config.replace(f"{IPS[name]}:8000 check port 9464", f"{address} check port {self.metrics[name]}")
            config += f"frontend {name}\n bind {address}\n mode http\n timeout client 30s\n"
            config += f" http-request return content-type text/plain string {name}\n"
        assert "10.0.0." not in config
        path = self._harness.directory / "haproxy.cfg"
        path.write_text(f"global\n maxconn 100\n{config}")
        haproxy = self._harness.enter_context(subprocess.Popen([HAPROXY, "-db", "-f", path]))
        self._harness.callback(haproxy.kill)

    def await_route(self, name):
        until(
            lambda: all(get(self.front, "") == (200, name) for _ in range(4)), f"only {name} responds", LONG_WAIT, 0.1
        )
        until(lambda: self.has_worked(name))


def unit_value(key):
    return re.search(rf"^{key}=(.*)", UNIT, re.MULTILINE)[1]


@pytest.mark.skipif(HAPROXY is None, reason="needs Debian's package haproxy")
def test_haproxy_follows_the_leader_through_a_transfer_and_a_kill(harness):
    machines = GuideHosts(harness)
    alone = machines.start_service("web-1", "")
    until(lambda: machines.has_worked("web-1"))
    assert alone.terminate() == int(unit_value("SuccessExitStatus"))

    services = {name: machines.start_service(name) for name in IPS}
    until(lambda: machines.has_worked("web-1"))
    machines.run(ADD)
    machines.start_haproxy()
    machines.await_route("web-1")

    until(lambda: "web-2" in run("election", "ls", "-d", str(machines.hosts["web-1"].data_dir)).stdout)
    machines.run(TRANSFER)
    machines.await_route("web-2")

    services["web-2"].kill()
    machines.start_service("web-2")  # as systemd does
    machines.await_route("web-1")


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="needs Debian's package systemd")
def test_systemd_accepts_the_unit(tmp_path):
    path = tmp_path / "alerts.service"
    path.write_text(UNIT.replace("/opt/alerts/.venv/bin/python", sys.executable))
    done = subprocess.run(["systemd-analyze", "verify", path], capture_output=True, text=True)
    assert path.name not in done.stderr


def test_the_log_and_the_doctor_warn_about_two_hosts(harness, caplog):
    peers = {name: f"tcp://127.0.0.1:{free_port()}" for name in "ab"}
    data_dir = str(harness.directory / "a")
    with coord.Node("a", bind=peers["a"], peers=peers, data_dir=data_dir, registry=None):
        until(lambda: "worse than one" in caplog.text)
        printed = " ".join(run("doctor", "--seconds", "0.2", "-d", data_dir).stdout.split())
    for phrase in "worse than one", "`coord node` as a witness", "PostgreSQL":
        assert phrase in caplog.text
        assert phrase in printed


@pytest.fixture
def machine(harness):
    """A machine whose member runs in the test's process, so that it outlives the daemons."""
    (host,) = harness.deploy("one_machine")
    with coord.open(data_dir=host.data_dir, options=STEADY, registry=None) as here:
        here.wait_ready(MAX_WAIT)
        yield host


def start_daemon(machine, program):
    return machine.start("-c", program, forked=True)


def participants(machine):
    rows = parsed("election", "ls", "-d", str(machine.data_dir))
    return sum(bool(row["leader"]) + len(row["candidates"]) for row in rows)


@pytest.mark.parametrize("style", PROGRAMS)
def test_sigterm_ends_the_standby_and_the_leader(machine, style):
    daemons = []
    for _ in range(2):
        daemons.append(start_daemon(machine, PROGRAMS[style]))
        until(lambda: participants(machine) == len(daemons))
    for daemon in reversed(daemons):
        assert daemon.terminate() == (143 if style == "plain" else 0)


@pytest.mark.parametrize("style", ["plain", "asyncio"])
def test_a_loop_that_returns_ends_the_program(machine, style):
    start_daemon(machine, PROGRAMS[style].replace("print(", "return print(")).wait(code=0)


@pytest.mark.parametrize("style", slow("plain", "asyncio"))
def test_a_loop_that_hangs_is_aborted(machine, style):
    program = PROGRAMS[style].replace("print(", "time.sleep(600); print(").replace("+ 30", "+ 0")
    start_daemon(machine, program).wait(code=70)
