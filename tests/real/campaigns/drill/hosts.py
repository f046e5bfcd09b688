"""The drill's hosts, and a check of their service that does not use coord's health report."""

import json
import shutil
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from support.namespaces import Namespaces
from support.waiting import until

ORDERS = {f"orders/{number}": f"invoice-{number}" for number in range(3)}
LOAD_SETTINGS = "set -a; . /srv/orders.env"
NEW_SECRET = "coord keygen tmp/key >/dev/null 2>&1; tail -n 1 tmp/key; rm tmp/key*"
CHECK_SECONDS = 20
_ENVIRONMENT = {
    "PATH": f"{Path(sys.executable).parent}:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/srv",
    "TMPDIR": "/srv/tmp",
}
#: The shell remains as the host's init process, and reaps orphans.
_BOOT = """hostname "$0"
mount -t tmpfs tmpfs /dev/shm
mount -t tmpfs -o size=512m,mode=755 tmpfs /srv
mkdir /srv/tmp /srv/disk
mount -t tmpfs -o size=256m,mode=755 tmpfs /srv/disk
echo up
exec sh -c 'sleep infinity & wait' init"""
_SERVICE = "python /srv/app.py"


@dataclass
class Host:
    name: str
    address: str
    #: The process that holds the host's namespaces.
    pid: int

    def path(self, name: str) -> Path:
        return Path(f"/proc/{self.pid}/root/srv", name)

    def run(self, script: str, **options) -> subprocess.CompletedProcess:
        enter = f"nsenter --target={self.pid} --net --mount --uts --pid=/proc/{self.pid}/ns/pid_for_children"
        command = [*enter.split(), "bash", "-c", f"cd /srv; {script}"]
        return subprocess.run(command, env=_ENVIRONMENT, check=False, **options)

    def shell(self, script: str) -> str:
        """Run `script`, which must succeed, and return its output."""
        done = self.run(f"set -e; {script}", capture_output=True, text=True)
        assert done.returncode == 0, done
        return done.stdout.strip()

    def is_running(self) -> bool:
        return self.run('test -s orders.pid && test -d "/proc/$(cat orders.pid)"').returncode == 0

    def start(self) -> None:
        if not self.is_running():
            self.shell(f"{LOAD_SETTINGS}; setsid {_SERVICE} </dev/null >>orders.log 2>&1 & echo $! >orders.pid")

    def stop(self) -> None:
        """Send SIGTERM to the service, and SIGKILL after 30 s."""
        deadline = time.monotonic() + 30
        self.run("kill $(cat orders.pid)", capture_output=True)
        while self.is_running():
            if time.monotonic() > deadline:
                self.run("kill -KILL $(cat orders.pid)", capture_output=True)
            time.sleep(0.2)

    def restart(self) -> None:
        self.stop()
        self.start()


def create_hosts(network: Namespaces) -> list[Host]:
    """Start the service on each host of `network`, store the orders, and wait until the group works."""
    hosts = []
    for number, address in network.addresses.items():
        name = f"web-{number}"
        unshare = [*network.prefix(number), "unshare", "--uts", "--pid", "--fork", "--mount-proc"]
        holder = subprocess.Popen([*unshare, "sh", "-ec", _BOOT, name], stdout=subprocess.PIPE, env=_ENVIRONMENT)
        assert holder.stdout.readline() == b"up\n"
        hosts.append(Host(name, address, holder.pid))
    secret = hosts[0].shell(NEW_SECRET)
    for host in hosts:
        settings = {
            "GROUP": "orders",
            "NAME": host.name,
            "SECRET": secret,
            "METRICS": "0.0.0.0:9464",
            "DATA_DIR": "/srv/disk/orders",
            "BIND": "tcp://0.0.0.0:7400",
            "PEERS": ",".join(f"{peer.name}={peer.address}" for peer in hosts),
        }
        if len(hosts) == 1:
            settings = {key: settings[key] for key in ("GROUP", "DATA_DIR")}
        host.path("orders.env").write_text("".join(f"COORD_{key}='{value}'\n" for key, value in settings.items()))
        shutil.copy(Path(__file__).with_name("app.py"), host.path("app.py"))
        host.start()
    until(hosts[0].path("state.json").exists, "the first write")
    for key, value in ORDERS.items():
        hosts[0].shell(f"coord put {key} {value} -d disk/orders")
    until(lambda: check(hosts), "a working group")
    return hosts


def check(hosts: list[Host]) -> bool:
    """Return whether all hosts write and store new data, the job runs, one host leads, and the orders are intact."""
    started = time.time()
    while time.time() < started + CHECK_SECONDS:
        if _works_since(hosts, started):
            return True
        time.sleep(0.5)
    return False


def _works_since(hosts: list[Host], started: float) -> bool:
    timestamps = ["report", *(f"heartbeat/{host.name}" for host in hosts)]
    leaders = 0
    for host in hosts:
        if not host.path("state.json").exists():
            return False
        state = json.loads(host.path("state.json").read_text())
        config = state["config"]
        if any(float(config.get(key, 0)) < started for key in timestamps) or not ORDERS.items() <= config.items():
            return False
        if host.run(f'{LOAD_SETTINGS}; grep -rqsF {config["report"]} "${{COORD_DATA_DIR:-shared}}"').returncode:
            return False
        leaders += state["leading"]
    return leaders == 1
