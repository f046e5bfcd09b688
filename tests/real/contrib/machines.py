"""The three machines of the deployment guide, each on its own loopback address, set up from the files on that page.

Differences from the page: ports are free ones, and gunicorn is the one that runs these tests and listens on a Unix
socket.
"""

import os
import re
import shlex
from contextlib import ExitStack
from pathlib import Path

from support.pages import blocks, inline, read, run_shell
from support.ports import free_addresses
from support.server import Server, environment

PAGE = read("fixed-machines")
(APP,) = blocks(PAGE)
KEY, STORE_KEY, RESTART, *_ = blocks(PAGE, "sh")
SAVE = inline("recovery", "coord snapshot save")
(UNIT,) = blocks(PAGE, "ini")


def unit_setting(name: str) -> str:
    (value,) = re.findall(rf"^{name}=(.*)$", UNIT, re.MULTILINE)
    return str(value)


def unit_command() -> list[str]:
    """Return the command of the systemd unit, for `Machines.start`."""
    program, *arguments = shlex.split(unit_setting("ExecStart"))
    assert program.endswith(".venv/bin/gunicorn")
    return ["gunicorn", *arguments]


def unit_variables(hostname: str) -> dict[str, str]:
    """Return the environment variables that the systemd unit sets on a machine."""
    lines = re.findall(r"^Environment=(.*)$", UNIT, re.MULTILINE)
    variables = shlex.split(" ".join(lines).replace("%H", hostname))
    return dict(variable.split("=", 1) for variable in variables)


class Machines:
    """Starts the machines with the numbers 1 to 3, at 127.0.0.1 to 127.0.0.3."""

    def __init__(self, directory: Path, running: ExitStack, app: str = APP) -> None:
        addresses = free_addresses()
        self._directory, self._running, self._app = directory, running, app
        self._ports = {port: next(addresses).rpartition(":")[2] for port in ("7400", "9464")}
        run_shell(KEY, directory)
        assert PAGE.count("$(tail -n 1 orders.key)") == 2
        run_shell(STORE_KEY.replace("sudo ", "").replace(unit_setting("EnvironmentFile"), "orders.env"), directory)
        assert (directory / "orders.env").stat().st_mode & 0o777 == 0o600
        self._secret = (directory / "orders.env").read_text().strip().removeprefix("COORD_SECRET=")

    def start(self, number: int, command: list[str], variables: dict[str, str]) -> Server:
        """Start a machine's server. A machine that has run before keeps its data."""
        place = self._directory / str(number)
        place.mkdir(exist_ok=True)
        (place / "app.py").write_text(self._app)
        variables = {
            **{name: self.localize(value, number) for name, value in variables.items()},
            "COORD_SECRET": self._secret,
            "COORD_DATA_DIR": str(place / "state"),
            "PYTHONPATH": os.pathsep.join([str(place), environment()["PYTHONPATH"]]),
        }
        command = [part.replace("0.0.0.0:8000", "unix:{socket}") for part in command]
        return self._running.enter_context(Server(place, *command, variables=variables))

    def localize(self, text: str, number: int) -> str:
        """Replace the page's addresses with loopback addresses and free ports, for machine `number`."""
        text = text.replace("10.0.0.", "127.0.0.").replace("0.0.0.0", f"127.0.0.{number}")
        return re.sub(r"(?<=:)(7400|9464)\b", lambda port: self._ports[port[0]], text)

    def metrics_address(self, number: int) -> str:
        return f"127.0.0.{number}:{self._ports['9464']}"
