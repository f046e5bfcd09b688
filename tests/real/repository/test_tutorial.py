"""Follow the tutorial and the Prometheus guide as written, with the files of `examples/quickstart`.

Two things differ from a reader's setup: coord is already installed, and the ports are free ones.
"""

import json
import os
import re
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

import coord
from coord.metrics.alerts import ALERTS
from real.metrics.prometheus import PROGRAM
from support.exposition import fetch
from support.pages import ROOT, blocks, read, shell_variables
from support.ports import free_port
from support.waiting import LONG_WAIT, until

EXAMPLE = "examples/quickstart"
TUTORIAL = read("tutorial")
COMMANDS = blocks(TUTORIAL, "sh")
INSTALL, ACTIVATE, START, STATUS, LIST_CANDIDATES, PAUSE, RESUME, KILL = COMMANDS
*_, START_MACHINE, MACHINE_STATUS = blocks(read("fixed-machines"), "sh")
DASHBOARD, MACHINE_DASHBOARD = re.findall(r"<(http://.+?)>", TUTORIAL + read("fixed-machines"))
FIRST_OUTPUT, FLAG_OUTPUT, METRICS_OUTPUT = blocks(TUTORIAL, "text")
START_PROMETHEUS, COUNT_LEADERS, COUNT_CHANGES, EXPORT_DASHBOARD = blocks(read("prometheus"), "sh")
PORTS = ("9464", "9095", "7401", "7402", "7403", "9471", "9472", "9473")

#: For conditions that start a process or scrape a page.
poll = partial(until, interval=0.5)


class Terminal:
    """A shell that runs one block of commands."""

    def __init__(self, block: str, home: Path, variables: dict[str, str]) -> None:
        with tempfile.NamedTemporaryFile(dir=home, delete=False) as log:
            self._log = Path(log.name)
            self.shell = subprocess.Popen(
                ["bash", "-ec", block], stdout=log, stderr=log, cwd=home, env=variables, start_new_session=True
            )

    def output(self) -> str:
        return self._log.read_text()

    def shows(self, lines: str) -> bool:
        """Return whether the output has these lines, with any numbers."""
        return all(re.search(re.sub(r"\d+", r"\\d+", line), self.output()) for line in lines.splitlines())

    def invoices(self) -> list[int]:
        return [int(number) for number in re.findall(r"wrote invoice (\d+)\n", self.output())]

    def describe(self) -> str:
        """Return the exit code and the end of the output."""
        return f"exit code: {self.shell.poll()}\n{self.output()[-2000:]}"

    def close(self) -> None:
        if self.shell.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(self.shell.pid, signal.SIGKILL)
        self.shell.wait()
        print(self.output())  # pytest shows this after a failure


class Reader:
    """A copy of the example, and the terminals that are open in it."""

    def __init__(self, home: Path, stack: ExitStack) -> None:
        self.directory = home / EXAMPLE
        self._home = home
        self._stack = stack
        self._variables = shell_variables(home)
        self._ports = {written: str(free_port()) for written in PORTS}
        (home / ".venv/bin").mkdir(parents=True)
        (home / ".venv/bin/activate").touch()
        self.directory.mkdir(parents=True)
        for name in ("worker.py", "prometheus.yml"):
            (self.directory / name).write_text(self._with_free_ports((ROOT / EXAMPLE / name).read_text()))

    def start(self, block: str) -> Terminal:
        terminal = Terminal(ACTIVATE + self._with_free_ports(block), self._home, self._variables)
        self._stack.callback(terminal.close)
        return terminal

    def run(self, block: str) -> str:
        terminal = self.start(block)
        assert terminal.shell.wait(LONG_WAIT) == 0, terminal.output()
        return terminal.output()

    def browse(self, url: str) -> str:
        return fetch(self._with_free_ports(url))

    def query(self, block: str) -> int | None:
        """Run a `promtool query` command, and return its value, or None if there is no series."""
        value = re.search(r"=> (\d+) @", self.run(block))
        return int(value[1]) if value else None

    def kill(self, worker: Terminal) -> None:
        self.run(KILL.replace("4711", re.search(r"worker (\d+)", worker.output())[1]))
        worker.shell.wait(LONG_WAIT)

    def _with_free_ports(self, text: str) -> str:
        return re.sub(rf"(?<=[:=])({'|'.join(PORTS)})\b", lambda port: self._ports[port[0]], text)


@pytest.fixture
def reader() -> Iterator[Reader]:
    # Not tmp_path: a data directory with a long path has its sockets elsewhere.
    with tempfile.TemporaryDirectory(prefix="coord-") as home, ExitStack() as stack:
        yield Reader(Path(home), stack)


def await_leader(workers: list[Terminal]) -> Terminal:
    (leader,) = until(lambda: [worker for worker in workers if worker.shows(FIRST_OUTPUT)], "a worker leads")
    return leader


def await_invoices(workers: list[Terminal]) -> None:
    before = {worker: worker.invoices() for worker in workers}
    try:
        until(lambda: all(worker.invoices() != before[worker] for worker in workers), "each worker writes an invoice")
    except AssertionError as error:
        # CI's summary has only the message of a failure, and not the captured output.
        stalled = [worker.describe() for worker in workers if worker.invoices() == before[worker]]
        raise AssertionError("\n".join([str(error), *stalled])) from None


def check_invoices_are_unique(workers: list[Terminal]) -> None:
    numbers = [number for worker in workers for number in worker.invoices()]
    assert len(set(numbers)) == len(numbers), numbers


def check_the_lock_blocks_both_workers(reader: Reader) -> None:
    count_waiters = re.sub("'.*'", """'coord_named_lock_waiters{name="invoices"}'""", COUNT_LEADERS)
    with coord.open(data_dir=reader.directory / "shared", registry=None) as here, here.lock("invoices"):
        last = here.config["invoices/last"]
        poll(lambda: reader.query(count_waiters) == 2, "both workers wait for the lock")
        assert here.config["invoices/last"] == last


def check_the_rules_are_evaluated(reader: Reader) -> None:
    def health() -> dict[str, str]:
        groups = json.loads(reader.browse("http://127.0.0.1:9095/api/v1/rules"))["data"]["groups"]
        return {rule["name"]: rule["health"] for group in groups for rule in group["rules"]}

    poll(lambda: health() == {alert.name: "ok" for alert in ALERTS}, "Prometheus has evaluated every rule")


def check_every_metric_is_listed(page: str) -> None:
    rows = re.findall(r"^\| `(\w+?)(?:_total)?` \| (\w+) \| (.*?) \| (.+) \|$", read("metric-list"), re.MULTILINE)
    scraped = {one.name: one for one in text_string_to_metric_families(page) if one.name.startswith("coord_")}
    assert sorted(row[0] for row in rows) == sorted(scraped)
    for name, kind, labels, text in rows:
        assert (kind, text) == (scraped[name].type, scraped[name].documentation)
        for sample in scraped[name].samples:
            assert sample.labels.keys() - {"group", "node", "le"} == set(re.findall(r"\w+", labels)), name


def test_the_tutorial_installs_coord_and_shows_the_example() -> None:
    assert INSTALL.endswith(".venv/bin/pip install .\n")
    _, code = (ROOT / EXAMPLE / "worker.py").read_text().split("\n\n", 1)
    assert blocks(TUTORIAL) == [code]


@pytest.mark.skipif(PROGRAM is None, reason="needs Debian's package prometheus")
def test_prometheus_sees_a_failover_on_one_machine(reader: Reader) -> None:
    reader.start(START_PROMETHEUS)
    # The first worker starts alone, so it has the leadership, the member and the metrics port when it is killed.
    first = await_leader([reader.start(START)])
    others = [reader.start(START) for _ in range(2)]
    workers = [first, *others]
    await_invoices(workers)
    assert await_leader(workers) is first
    poll(lambda: len(set(re.findall(r"\S+-\d+\b", reader.run(LIST_CANDIDATES)))) == 3, "three candidates")
    assert re.search(r"worker (\d+)", first.output())[1] in reader.run(STATUS)
    assert "<html" in reader.browse(DASHBOARD)

    reader.run(PAUSE)
    until(lambda: all(worker.shows(FLAG_OUTPUT) for worker in workers), "every worker sees the flag")
    written = {worker: len(worker.invoices()) for worker in workers}
    poll(lambda: reader.browse("http://127.0.0.1:9095/-/ready"), "Prometheus is ready")
    poll(lambda: reader.query(COUNT_CHANGES) == reader.query(COUNT_LEADERS) == 1, "the first leader is scraped")

    reader.kill(first)
    await_leader(others)
    poll(lambda: (reader.query(COUNT_CHANGES), reader.query(COUNT_LEADERS)) == (2, 1), "the second leader is scraped")
    page = poll(lambda: reader.browse("http://127.0.0.1:9464/metrics"), "the metrics page")
    assert set(METRICS_OUTPUT.splitlines()) <= set(page.splitlines())
    check_every_metric_is_listed(page)

    # Each worker may have finished the invoice that it had started before the pause.
    assert all(len(worker.invoices()) <= written[worker] + 1 for worker in workers)
    reader.run(RESUME)
    until(lambda: all(worker.shows("flags/paused = False") for worker in others), "the watches survive the failover")
    await_invoices(others)
    check_the_lock_blocks_both_workers(reader)
    check_invoices_are_unique(workers)

    until(lambda: any(worker.shows("reports 1 invoices") for worker in workers), "a worker runs the schedule")
    check_the_rules_are_evaluated(reader)
    reader.run(EXPORT_DASHBOARD)
    assert json.loads((reader.directory / "coord-dashboard.json").read_text())["panels"]


@pytest.mark.slow
def test_three_machines_survive_the_loss_of_the_leader(reader: Reader) -> None:
    # The variable is expanded here, so that the ports can be replaced.
    commands = [START_MACHINE.replace("$n", number) for number in "123"]
    machines = {reader.start(command): command for command in commands}
    await_invoices(list(machines))
    leader = await_leader(list(machines))
    assert {"m1", "m2", "m3"} <= set(reader.run(MACHINE_STATUS).split())
    assert "<html" in reader.browse(MACHINE_DASHBOARD)
    others = [machine for machine in machines if machine is not leader]
    reader.kill(leader)
    await_leader(others)
    await_invoices(others)
    restarted = reader.start(machines[leader])
    await_invoices([restarted])
    check_invoices_are_unique([*machines, restarted])


@pytest.mark.skipif(PROGRAM is None, reason="needs Debian's package prometheus")
def test_the_custom_rule_is_a_valid_file(tmp_path: Path) -> None:
    (rules,) = blocks(read("once"), "yaml")
    (tmp_path / "rules.yml").write_text(rules)
    subprocess.run(["promtool", "check", "rules", tmp_path / "rules.yml"], check=True)
