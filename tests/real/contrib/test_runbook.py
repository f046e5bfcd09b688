"""Runs the procedures of recovery.md against the README's application, and checks the data afterwards.

The test executes every line of a procedure on the machines that its block names. Differences from the page: paths are
temporary, addresses are on loopback, the user is the one that runs the tests, and the test starts and stops gunicorn
where the page calls `systemctl`.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from textwrap import dedent

import pytest

from real.contrib.machines import Machines, unit_variables
from support import databases
from support.checkout import ROOT
from support.pages import blocks, read, shell_variables
from support.postgres_fixtures import postgres, postgres_template, url  # noqa: F401
from support.server import Server
from support.waiting import LONG_WAIT, until

pytest.importorskip("flask")
pytest.importorskip("gunicorn")
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has more than one loopback address"),
]

APP = blocks((ROOT / "README.md").read_text(encoding="utf-8"))[0]
ALL = (1, 2, 3)


def steps(heading: str) -> list[str]:
    section = read("recovery").partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    found = [dedent(block) for block in re.findall(r"(?ms)^ *```sh\n(.*?)^ *```", section)]
    assert found, heading
    return found


class Site:
    """The machines web-1 to web-3. Each has the application, its file of variables and an operator's shell."""

    def __init__(self, directory: Path, running: ExitStack) -> None:
        self._directory = directory
        self._machines = Machines(directory, running, app=APP)
        self._servers: dict[int, Server] = {}
        self._profile = steps("Before you start")[0]
        #: The variables of each machine's systemd unit.
        self.units = {number: unit_variables(f"web-{number}") for number in ALL}
        #: The last byte of each machine's address.
        self.addresses = {number: number for number in ALL}

    def use_alone(self) -> None:
        for variables in self.units.values():
            for name in "COORD_NAME", "COORD_PEERS", "COORD_BIND":
                del variables[name]

    def use_postgresql(self, address: str) -> None:
        self.use_alone()
        for variables in self.units.values():
            variables["COORD_ENDPOINTS"] = address
        setting = steps("A restore on PostgreSQL")[0]
        self._profile = re.sub(r".*COORD_DATA_DIR.*\n", f"DATABASE_URL={address}\n{setting}", self._profile)

    def place(self, number: int) -> Path:
        place = self._directory / str(self.addresses[number])
        place.mkdir(exist_ok=True)
        (place / "orders.env").touch()
        return place

    def start(self, *numbers: int) -> None:
        for number in numbers:
            assert number not in self._servers
            added = dict(line.split("=", 1) for line in (self.place(number) / "orders.env").read_text().splitlines())
            command = ["gunicorn", "--workers", "2", "--bind", "0.0.0.0:8000", "app:app"]
            self._servers[number] = self._machines.start(self.addresses[number], command, self.units[number] | added)

    def stop(self, number: int) -> None:
        if server := self._servers.pop(number, None):
            server.stop()
            print(f"the log of web-{number}:\n{server.log()}")

    def power_off(self, *numbers: int) -> None:
        for number in numbers:
            self._servers.pop(number).__exit__()

    def lose(self, *numbers: int) -> None:
        self.power_off(*numbers)
        for number in numbers:
            shutil.rmtree(self.place(number) / "state")

    def attempt(self, number: int, line: str) -> subprocess.CompletedProcess[str]:
        place = self.place(number)
        script = self._machines.localize(self._profile + line, self.addresses[number])
        for printed, actual in {
            "/opt/orders/.venv/bin:": "",
            "/var/lib/orders": str(place / "state"),
            "/etc/orders.env": str(place / "orders.env"),
            "$(hostname)": f"web-{number}",
            "chown -R orders": f"chown -R {os.getuid()}",
            "psql ": f"{databases.program('psql')} " if "psql " in line else "",
        }.items():
            script = script.replace(printed, actual)
        options = {"cwd": place, "env": shell_variables(place), "capture_output": True, "text": True}
        return subprocess.run(["timeout", str(LONG_WAIT), "sh", "-ec", script], check=False, **options)

    def run(self, number: int, line: str) -> str:
        done = self.attempt(number, line)
        print(f"web-{number}$ {line}\n{done.stdout}{done.stderr}")
        assert done.returncode == 0, f"{line}\n{done.stderr}"
        return done.stdout

    def follow(self, heading: str, *, condition: str = "", changes: dict[str, str] | None = None) -> None:
        """Run the blocks under `heading`. Of those that have a condition, run only the one with `condition`."""
        for block in steps(heading):
            if block in self._profile:
                continue
            for old, new in (changes or {}).items():
                block = block.replace(old, new)
            first, *lines = block.splitlines()
            names, _, needed = first.partition(", if ")
            assert names.startswith("# on web-"), block
            if needed in ("", condition):
                for number in map(int, re.findall(r"web-(\d)", names)):
                    for line in lines:
                        self._execute(number, line)

    def _execute(self, number: int, line: str) -> None:
        match line:
            case "systemctl start orders":
                self.start(number)
            case "systemctl stop orders":
                self.stop(number)
            case _:
                self.run(number, line)

    def put(self, number: int, key: str, value: object) -> None:
        """Write a key, once the group works."""
        line = f"coord put {key} --json '{json.dumps(value)}'"
        until(lambda: self.attempt(number, line).returncode == 0, line, LONG_WAIT, 0.5)

    def await_poll(self) -> None:
        def count() -> int:
            return sum(server.log().count("polls for orders") for server in self._servers.values())

        before = count()
        until(lambda: count() > before, "the leader function runs", LONG_WAIT, 0.2)

    def token(self, number: int) -> int:
        return int(self.run(number, "coord lock run probe -- sh -c 'echo $COORD_LOCK_TOKEN'"))

    def charge(self, number: int) -> str:
        command = "curl --noproxy '*' -s --unix-socket http -X POST http://localhost/charge/ada"
        return self.attempt(number, command).stdout.strip()

    def check(self, numbers: tuple[int, ...], kept: dict[str, object], token: int) -> None:
        """Check that the machines work, have exactly the keys `kept`, and grant tokens above `token`."""
        for number in numbers:
            # The application charges no customer only if it has read the flag, under a lock.
            until(lambda n=number: self.charge(n) == '{"charged":null}', f"web-{number} serves", LONG_WAIT, 0.5)
            assert json.loads(self.run(number, "coord export")) == kept
        until(lambda: not json.loads(self.run(1, "coord status -o json"))["problems"], "no problems", LONG_WAIT, 1)
        assert self.token(numbers[0]) > token
        self.await_poll()

    def check_failover(self) -> None:
        """Check that web-2 and web-3 are voters, which keep the group working without web-1."""
        self.stop(1)
        self.put(2, "without/web-1", 1)
        assert self.run(3, "coord get without/web-1 --linearizable") == "1\n"


@pytest.fixture
def site(directory: Path) -> Iterator[Site]:
    if shutil.which("curl") is None:
        pytest.skip("curl is not installed")
    with ExitStack() as running:
        yield Site(directory, running)


KEPT = {"flags/charging": False}


def start_with_data(site: Site, *numbers: int) -> None:
    site.start(*numbers)
    site.await_poll()
    for key, value in KEPT.items():
        site.put(1, key, value)


def back_up_and_continue(site: Site) -> int:
    """Take a backup, make writes that it lacks, and return a later token."""
    site.follow("Taking a backup")
    site.put(1, "flags/charging", True)
    return site.token(1)


@pytest.mark.parametrize("address", [3, 9], ids=["same address", "new address"])
def test_a_lost_machine(site: Site, address: int) -> None:
    start_with_data(site, *ALL)
    site.lose(3)
    site.put(1, "meanwhile", 1)
    token = site.token(1)
    site.addresses[3] = address
    site.units[3]["COORD_PEERS"] = f"web-{{1..2}}=tcp://10.0.0.{{1..2}}:7400,web-3=tcp://10.0.0.{address}:7400"
    site.start(3)  # the rebuilt machine boots before the operator arrives
    until((site.place(3) / "state").exists, "the empty directory")
    site.follow("A lost machine", changes={"10.0.0.3": f"10.0.0.{address}"})
    site.check(ALL, KEPT | {"meanwhile": 1}, token)
    (compare,) = steps("Checking that replicas match")
    for name, number in zip("abc", ALL, strict=True):
        compare = compare.replace(f"data/{name}", str(site.place(number) / "state"))
    assert site.run(1, compare).endswith("group orders: equal\n")
    site.check_failover()


def test_a_lost_majority(site: Site) -> None:
    start_with_data(site, *ALL)
    site.run(1, "coord get flags/charging --linearizable")
    site.power_off(1)
    site.put(2, "discarded", 1)
    token = site.token(2)
    site.lose(2, 3)
    site.start(1, 2)  # web-2 has been rebuilt, and web-3 has not been started yet
    until((site.place(2) / "state").exists, "the empty directory")
    site.follow("A lost majority")
    site.check(ALL, KEPT, token)
    site.check_failover()


def test_two_groups(site: Site) -> None:
    for number in ALL:
        (site.place(number) / "orders.env").write_text("COORD_EXPECT=2\n")
    start_with_data(site, *ALL)
    # Without a quorum, web-1 exports only the writes that a later record of its log marks as committed.
    site.put(1, "flags/charging", KEPT["flags/charging"])
    site.run(1, "coord get flags/charging --linearizable")
    site.power_off(1)
    site.lose(2, 3)
    site.start(2, 3)
    site.put(2, "discarded", 1)
    token = site.token(2)
    site.run(3, "coord get discarded --linearizable")
    site.start(1)
    until(lambda: "web-1" in site.attempt(1, "coord members").stdout, "web-1 is running", interval=0.5)

    site.follow("Two groups")
    groups = [re.search(r"cluster id +(\w+)", site.run(n, "coord snapshot inspect two-groups.coord"))[1] for n in ALL]
    assert groups[0] != groups[1] == groups[2]
    assert "flags/charging" in (site.place(1) / "settings.json").read_text()
    assert "discarded" in (site.place(2) / "settings.json").read_text()
    assert not any("COORD_EXPECT" in (site.place(number) / "orders.env").read_text() for number in ALL)
    site.check(ALL, KEPT, token)
    site.check_failover()


def test_a_restore_on_one_machine(site: Site) -> None:
    site.use_alone()
    start_with_data(site, 1)
    token = back_up_and_continue(site)
    site.follow("A restore on one machine")
    site.check((1,), KEPT, token)


@pytest.mark.parametrize("dropped", ["", "TABLE coord.log, coord.snapshot", "SCHEMA coord"])
def test_a_restore_on_postgresql(site: Site, postgres: databases.Postgres, url: str, dropped: str) -> None:  # noqa: F811
    postgres.ask("DROP SCHEMA IF EXISTS coord CASCADE", "one")
    site.use_postgresql(url)
    start_with_data(site, 1, 2)
    token = back_up_and_continue(site)
    site.run(1, "coord put neighbour intact --group other")
    if dropped:
        postgres.ask(f"DROP {dropped} CASCADE", "one")
    site.follow("A restore on PostgreSQL", condition="the tables are missing" if dropped else "the tables exist")
    site.check((1, 2), KEPT, token)
    assert postgres.ask("SELECT count(*) FROM rows", "one") == [0], "the application's table still exists"
    if not dropped:
        assert site.run(1, "coord get neighbour --group other") == "intact\n"


def test_a_restore_on_several_machines(site: Site) -> None:
    start_with_data(site, *ALL)
    token = back_up_and_continue(site)
    site.lose(*ALL)
    for number in 2, 3:
        shutil.copy(site.place(1) / "backup.coord", site.place(number))
    site.follow("A restore on several machines")
    site.check(ALL, KEPT, token)
    site.check_failover()
