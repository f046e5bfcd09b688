"""Three hosts with a shared secret and default options, and an operator's shell that lacks their variables."""

import json
import re
import signal
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from contextlib import ExitStack
from http.client import HTTPException
from pathlib import Path

from support.command_line import environment, run
from support.fork_server import ForkedProcess
from support.ports import free_port
from support.waiting import MAX_WAIT

NAMES = "web-1", "web-2", "web-3"
SECRET = "5e" * 16 + "0123456789abcdef" * 2


def get(port, path):
    """Return the status code and the body, or 0 and "" if the host does not respond."""
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/{path}", timeout=MAX_WAIT) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()
    except (OSError, HTTPException):
        return 0, ""


class Processes(ExitStack):
    """Kills its processes at the end. Its directory has a path that is short enough for Unix sockets."""

    def __init__(self):
        super().__init__()
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="coord")))

    def start(self, *arguments, stdout=sys.__stdout__, **variables):
        """Run Python with `arguments`."""
        process = ForkedProcess(*arguments, env=environment(**variables), stdout=stdout, stderr=sys.__stderr__)
        process.stdin.close()
        return self.own(process)

    def own(self, process):
        self.callback(process.wait)
        self.callback(process.send_signal, signal.SIGKILL)
        return process


class Hosts(ExitStack):
    def __init__(self, directory, thresholds):
        super().__init__()
        self.directory = directory
        self.thresholds = thresholds
        self.addresses = {name: f"tcp://127.0.0.1:{free_port()}" for name in NAMES}
        self.ports = {name: free_port() for name in NAMES}
        self.running = {}

    def start(self, name, **changes):
        variables = {
            "COORD_NAME": name,
            "COORD_DATA_DIR": str(self.directory / name),
            "COORD_PEERS": self.peers(),
            "COORD_BIND": self.addresses[name],
            "COORD_SECRET": SECRET,
            "COORD_METRICS": str(self.ports[name]),
        }
        command = [sys.executable, Path(__file__).with_name("host.py"), self.thresholds]
        with self.file(name, "log").open("w") as log:
            self.running[name] = subprocess.Popen(command, env=environment(**variables | changes), stderr=log)
        self.enter_context(self.running[name])
        self.callback(self.running[name].kill)

    def peers(self):
        return ",".join(f"{name}={address}" for name, address in self.addresses.items())

    def kill(self, *names):
        for name in names:
            process = self.running.pop(name)
            process.kill()
            process.wait()

    def restart(self, name, **changes):
        self.kill(name)
        self.start(name, **changes)

    def file(self, name, suffix):
        return self.directory / f"{name}.{suffix}"

    def command(self, name, *arguments):
        return run(*arguments, "-d", str(self.directory / name))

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
        for cleared, problem in re.findall(r": problem( cleared)?: (.*?: .*?)[:.]", self.file(name, "log").read_text()):
            assert bool(cleared) == (problem in active), f"{name} has logged {problem!r} twice"
            active ^= {problem}
        return active
