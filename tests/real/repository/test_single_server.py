"""Follows the recipe for a single server in deployment.md, from the first start to a restore.

Differences from the page: paths are below a temporary directory, the user is the one that runs the tests, and gunicorn
has two workers on a Unix socket. The test takes the place of systemd and cron, and gives each program only the
variables that they would.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from textwrap import dedent

import pytest

from real.repository.deployment_commands import FLASK, SCRIPT
from support.pages import blocks, inline, read
from support.programs import Program
from support.server import environment
from support.waiting import LONG_WAIT, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="platform: systemd runs only on Linux")

PAGE = read("deployment")
LAUNCHER, SETUP, *_ = blocks(PAGE, "sh")
(UNIT,) = blocks(PAGE, "ini")
(CRONTAB,) = blocks(PAGE, "text")
SETTINGS = dict(re.findall(r"^(\w+)=(.*)", UNIT, re.MULTILINE))
USER = SETTINGS["User"]
(HOME,) = re.findall(rf"useradd --system --home-dir (\S+) {USER}\n", SETUP)
RESTORE = read("recovery").partition("\n## A restore on one machine\n")[2].partition("\n## ")[0]
#: The first run continues until the test creates the file `finish`.
JOB = """
import os, time

@here.schedule("slow", 1)
def slow(due):
    if not os.path.exists("finish"):
        print("the job is running", flush=True)
        while not os.path.exists("finish"):
            time.sleep(0.05)
        here.config["slow"] = "finished"
"""


class Machine:
    """A server with the application and the page's script."""

    def __init__(self, root: Path, running: ExitStack) -> None:
        self._root, self._running = root, running
        self._write(inline("deployment", "/usr/local/bin/"), self.localize(LAUNCHER))
        self._write("/opt/shop/app.py", FLASK + JOB)
        self._write("/opt/shop/script.py", SCRIPT)
        for name, arguments in {"python": "", "coord": "-m coord.cli", "gunicorn": "-m gunicorn"}.items():
            program = f'#!/bin/sh\nexec {shlex.quote(sys.executable)} {arguments} "$@"\n'
            self._write(f"/opt/shop/.venv/bin/{name}", program).chmod(0o755)

    def _write(self, name: str, text: str) -> Path:
        path = Path(self.localize(name))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def localize(self, text: str) -> str:
        return re.sub(r"(?<![\w/.-])/(opt|var|usr/local)/", lambda path: f"{self._root}{path[0]}", text)

    def start(self, line: str, path: str = "/usr/local/bin:/usr/bin:/bin") -> Program:
        variables = {name: value for name, value in environment().items() if name.startswith(("PYTHON", "TMPDIR"))}
        variables |= {"HOME": self.localize(HOME), "PATH": self.localize(path)}
        variables["COORD_SINGLE_MACHINE"] = "1"  # the tests themselves may run in a container
        prefix = ("env", "-i", *map("=".join, variables.items()), "/bin/sh", "-c", self.localize(line))
        program = Program(self._root, (), {}, prefix=prefix)
        self._running.callback(print, program)
        self._running.callback(program.kill)
        return program

    def run(self, line: str) -> str:
        return self.start(line).wait()

    def set_up(self) -> None:
        """Run the page's commands, except those that would change the real machine."""
        create_user, *commands, enable = SETUP.replace("sudo ", "").splitlines()
        assert create_user.startswith("useradd ") and enable == "systemctl enable --now shop"
        for command in commands:
            assert command.startswith(("install ", "chmod "))
            self.run(command.replace(f"-o {USER} ", f"-o {os.getuid()} "))

    def start_service(self) -> Program:
        command = re.sub(r"--workers 4 --bind \S+", "--workers 2 --bind unix:http", SETTINGS["ExecStart"])
        assert "unix:http" in command
        return self.start(f"exec {command}")

    def start_cron_job(self) -> Program:
        _, path, entry = CRONTAB.splitlines()
        *_, user, command = entry.split(maxsplit=6)
        assert user == USER and "%" not in command  # cron turns that sign into a line break
        return self.start(f"cd && {command}", path.removeprefix("PATH="))


@pytest.fixture
def machine() -> Iterator[Machine]:
    with tempfile.TemporaryDirectory(prefix="coord") as root, ExitStack() as running:
        machine = Machine(Path(root), running)
        machine.set_up()
        yield machine


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="needs Debian's package systemd")
def test_systemd_accepts_the_unit(machine: Machine, tmp_path: Path) -> None:
    (tmp_path / "shop.service").write_text(machine.localize(UNIT))
    done = subprocess.run(["systemd-analyze", "verify", tmp_path / "shop.service"], capture_output=True, text=True)
    assert [line for line in done.stderr.splitlines() if "shop.service" in line] == []


def test_the_service_starts_at_boot_and_after_any_exit() -> None:
    # Without a target, `systemctl enable` only prints a notice. uvicorn can exit with 0 after a failed startup.
    assert (SETTINGS.get("WantedBy"), SETTINGS.get("Restart")) == ("multi-user.target", "always")


def test_each_timeout_of_a_stop_outlasts_the_one_inside_it() -> None:
    config = pytest.importorskip("gunicorn.config")
    (for_jobs,) = map(int, re.findall(r"waits up to (\d+) s for running jobs", PAGE))
    (graceful,) = map(int, re.findall(r"--graceful-timeout (\d+)", SETTINGS["ExecStart"]))
    assert config.Config().timeout + for_jobs < graceful < int(SETTINGS["TimeoutStopSec"])


def test_the_service_is_backed_up_stopped_and_restored(machine: Machine) -> None:
    pytest.importorskip("flask")
    pytest.importorskip("gunicorn")
    backups = Path(machine.localize("/var/backups/shop"))
    machine.run("cd /var/backups/shop && touch -d '16 days ago' old.coord && touch -d '13 days ago' recent.coord")
    failed = machine.start_cron_job()  # there is no data yet
    failed.wait(None)
    assert failed.exit_code != 0 and failed.errors and (backups / "old.coord").exists()

    service = machine.start_service()
    until(lambda: "the job is running" in service.output, "the job runs", LONG_WAIT)
    status = inline("deployment", f"sudo -u {USER} ").removeprefix(f"sudo -u {USER} ")
    assert "group shop " in machine.run(status)
    machine.run("shop-run python script.py")
    backup = machine.start_cron_job()
    assert backup.wait() + backup.errors == "", "cron would mail any output"
    (saved,) = set(backups.iterdir()) - {backups / "recent.coord"}
    assert (backups / "recent.coord").exists() and saved.name != "old.coord"
    saved.unlink()

    assert SETTINGS["KillMode"] == "mixed"  # only the main process gets SIGTERM
    service.send_signal(signal.SIGTERM)
    until(lambda: "Worker exiting" in service.errors, "the workers stop")
    Path(machine.localize("/opt/shop/finish")).touch()
    service.wait()
    assert "Traceback" not in service.errors and "[ERROR]" not in service.errors

    machine.start_cron_job().wait()
    (saved,) = set(backups.iterdir()) - {backups / "recent.coord"}
    machine.run("rm -r /var/lib/shop/coord")
    shell = inline("deployment", "sudo shop-run").removeprefix("sudo ")
    for line in dedent("".join(re.findall(r"(?ms)^ *```sh\n(.*?)^ *```", RESTORE))).splitlines():
        if line == "systemctl start orders":
            service = machine.start_service()
        elif not line.startswith(("#", "systemctl ")):
            line = line.replace("backup.coord", f"/var/backups/shop/{saved.name}").replace("orders", str(os.getuid()))
            machine.run(f"{shell} -c {shlex.quote(line)}")
    # The script has written one key, and the job has written the other during the stop.
    assert {"flags/charging", "slow"} <= set(machine.run("shop-run coord ls").split())
    service.send_signal(signal.SIGTERM)
    service.wait()
