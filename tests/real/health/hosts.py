"""HTTP requests to a host, and the three hosts of `test_drill.py`."""

import json
import re
import urllib.error
import urllib.request
from http.client import HTTPException
from pathlib import Path

from support.command_line import run
from support.harness import SECRET
from support.ports import free_port
from support.waiting import MAX_WAIT

NAMES = "web-1", "web-2", "web-3"
_DAEMON = Path(__file__).parent / "programs/drill_daemon.py"


def get(port, path):
    """Return the status code and the body, or 0 and "" if the host does not respond."""
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/{path}", timeout=MAX_WAIT) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()
    except OSError, HTTPException:
        return 0, ""


class DrillHosts:
    """Three hosts with a shared secret and default options, and an operator's shell that lacks their variables."""

    def __init__(self, harness, thresholds):
        self._hosts = {name: harness.host(name, COORD_NAME=name) for name in NAMES}
        self.thresholds = thresholds
        self.addresses = {name: f"tcp://127.0.0.1:{free_port()}" for name in NAMES}
        self.ports = {name: free_port() for name in NAMES}
        self.running = {}

    def start(self, name, **changes):
        variables = {
            "COORD_DATA_DIR": self.data_dir(name),
            "COORD_PEERS": self.peers(),
            "COORD_BIND": self.addresses[name],
            "COORD_SECRET": SECRET,
            "COORD_METRICS": self.ports[name],
        }
        self.running[name] = self._hosts[name].start(_DAEMON, self.thresholds, forked=True, **variables | changes)

    def peers(self):
        return ",".join(f"{name}={address}" for name, address in self.addresses.items())

    def kill(self, *names):
        for name in names:
            self.running.pop(name).kill()

    def restart(self, name, **changes):
        self.kill(name)
        self.start(name, **changes)

    def data_dir(self, name):
        return self._hosts[name].data_dir

    def marker(self, name, fault):
        """Return the file whose existence causes a fault in the host's daemon."""
        return self._hosts[name].directory / fault

    def command(self, name, *arguments):
        return run(*arguments, "-d", str(self.data_dir(name)))

    def remote_command(self, name, *arguments):
        return run(*arguments, "--endpoints", self.addresses[name], COORD_SECRET=SECRET)

    def status(self, name):
        return json.loads(self.command(name, "status", "-o", "json").stdout or "{}")

    def get(self, name, path):
        return get(self.ports[name], path)

    def exported_kinds(self, name):
        return set(re.findall(r'^coord_problem\{.*kind="(.*?)".*\} [1-9]', self.get(name, "metrics")[1], re.MULTILINE))

    def logged(self, name):
        """Return the problems that the host has logged, and not logged as cleared."""
        active = set()
        for cleared, problem in re.findall(r": problem( cleared)?: (.*?: .*?)[:.]", self.running[name].errors):
            assert bool(cleared) == (problem in active), f"{name} has logged {problem!r} twice"
            active ^= {problem}
        return active
