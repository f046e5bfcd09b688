"""From one machine to three: the procedure in docs/operations/fixed-machines.md, and what happens without it."""

import json
import subprocess
import sys
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import coord
from support.pages import blocks, read, run_shell, shell_variables
from support.ports import free_port
from support.waiting import until

PAGE = read("fixed-machines")
SECTION = PAGE.partition("## From one machine to three")[2].partition("\n## ")[0]
QUICK = coord.Options(heartbeat=0.05, election_timeout=(0.5, 1.0), session_ttl=3.0)
#: With these timeouts, the startup check for another group ends only when the peers have responded.
LONG_TIMEOUTS = coord.Options(election_timeout=(60.0, 70.0), session_ttl=300.0)
#: An application that evaluates each line of its input, and prints the result. Meanwhile, it keeps taking a lock, and
#: records each token in a file that all machines share.
WORKER = """
import sys, threading
import coord
here = coord.from_env(data_dir="shared")
here.start()
stopping = threading.Event()
tokens = []

def take_locks():
    while not stopping.is_set():
        if hold := here.lock("busy").acquire(timeout=1):
            with hold, open("../tokens", "a") as journal:
                tokens.append(hold.token)
                print(tokens[-1], file=journal)

load = threading.Thread(target=take_locks)
load.start()
print("started", flush=True)
for line in sys.stdin:
    print(eval(line), flush=True)
stopping.set()
load.join()
here.stop()
"""


class Worker:
    def __init__(self, directory: Path, running: ExitStack, **variables: str) -> None:
        directory.mkdir(exist_ok=True)
        self.process = running.enter_context(
            subprocess.Popen(
                [sys.executable, "-c", WORKER],
                cwd=directory,
                env=shell_variables(directory) | variables,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
        )
        running.callback(self.process.kill)
        assert self.process.stdout.readline() == "started\n"

    def evaluate(self, expression: str) -> str:
        print(expression, file=self.process.stdin, flush=True)
        return str(self.process.stdout.readline().strip())

    def await_locks(self) -> None:
        goal = int(self.evaluate("len(tokens)")) + 100
        until(lambda: int(self.evaluate("len(tokens)")) > goal, "the worker gets the lock")


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has more than one loopback address")
@pytest.mark.slow
def test_the_documented_procedure_keeps_the_data_and_the_tokens_under_load(directory: Path) -> None:
    settings, add = blocks(SECTION, "sh")
    port = free_port()
    run_shell(blocks(PAGE, "sh")[0], directory)
    secret = run_shell("tail -n 1 orders.key", directory).strip()

    def local(text: str) -> str:
        text = text.replace("10.0.0.", "127.0.0.").replace(":7400", f":{port}")
        assert text.count("tcp://") == text.count("tcp://127.0.0."), "the page has an address that is not replaced"
        return text

    def deploy(name: str, number: int) -> Worker:
        own = local(settings.replace("0.0.0.0", f"127.0.0.{number}"))
        variables = dict(line.split("=", 1) for line in own.replace("NAME=node", f"NAME={name}").splitlines())
        return Worker(directory / name, running, COORD_SECRET=secret, **variables)

    with ExitStack() as running:
        old = Worker(directory / "node", running)
        old.evaluate('here.config.put("kept", "yes", timeout=60)')
        token = int(old.evaluate('here.lock("before").acquire(timeout=60).token'))
        old.await_locks()
        # The dangerous order: the new machines start while the first one does not listen yet.
        b, c = deploy("b", 2), deploy("c", 3)
        old.process.communicate(timeout=60)
        first, second = deploy("node", 1), deploy("node", 1)
        assert second.evaluate('here.config.get("kept", linearizable=True, timeout=60)') == "yes"
        assert b.evaluate("here.health().why_not_ready()")

        run_shell(local(add).replace("/var/lib/orders", "shared"), directory / "node")
        until(lambda: b.evaluate("sum(member.voter for member in here.cluster.members())") == "3", "three voters")
        for worker in first, second, b, c:
            worker.await_locks()
        for worker in first, second:
            worker.process.communicate(timeout=60)
        for worker in b, c:
            assert worker.evaluate('here.config.get("kept", linearizable=True, timeout=60)') == "yes"
        assert int(c.evaluate('here.lock("after").acquire(timeout=60).token')) > token
    tokens = list(map(int, (directory / "tokens").read_text().split()))
    assert tokens == sorted(set(tokens))


class Machines:
    """`node` has a group of its own, and `b` and `c` have bootstrapped another one."""

    def __init__(self, directory: Path, running: ExitStack, listing: str) -> None:
        self.directory, self._running = directory, running
        self._peers = {name: f"tcp://127.0.0.1:{free_port()}" for name in ("node", "b", "c")}
        self._listed = {listing: self._peers if listing == "peers" else [*self._peers.values()], "expect": 2}
        run_shell("coord keygen key", directory)
        with coord.open(data_dir=directory / "node", registry=None) as old:
            old.config["kept"] = "yes"
        self.others = [self.open(name) for name in "bc"]
        for other in self.others:
            other.wait_ready(60)

    def open(self, name: str, options: coord.Options = QUICK, **more: Any) -> coord.Client:
        keys = coord.Keys.load(self.directory / "key")
        settings = {"bind": self._peers[name], "data_dir": self.directory / name, "keys": keys, "registry": None}
        return self._running.enter_context(coord.open(name, options=options, **settings, **self._listed, **more))

    def doctor(self, name: str, *more: str) -> dict[str, Any]:
        """Return the finding about a second group; an empty one if there is none."""
        command = f"coord doctor --data-dir {name} --key key --seconds 0.1 -o json {' '.join(more)} || test $? = 1"
        findings = json.loads(run_shell(command, self.directory))["findings"]
        return next((finding for finding in findings if finding["check"] == "group"), {})


def is_ready(port: int) -> bool:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/readyz", timeout=60):
            return True
    except OSError:
        return False


def test_a_running_member_stops_when_it_meets_the_other_group(directory: Path) -> None:
    with ExitStack() as running:
        machines, port = Machines(directory, running, "peers"), free_port()
        for other in machines.others:
            other.stop()
        workers = [machines.open("node", metrics=f"127.0.0.1:{port}") for _ in range(2)]
        hold = workers[1].lock("billing").acquire(timeout=60)
        until(lambda: is_ready(port), "the first machine serves alone")

        others = [machines.open(name) for name in "bc"]
        for worker in workers:
            until(
                lambda worker=worker: "coord member add" in worker.health().why_not_ready(),
                "the worker names the remedy",
            )
        assert not is_ready(port)
        with pytest.raises(coord.CoordError):
            workers[1].config.put("lost", True, timeout=0.2)
        assert machines.doctor("node")["mark"] == "wrong"
        others[0].config.put("written", True, timeout=60)
        until(lambda: not hold.held(), "the lease has ended")
        for worker in workers:
            worker.stop(0.1)


def test_a_member_whose_peers_form_another_group_starts_only_after_they_are_reset(directory: Path) -> None:
    with ExitStack() as running:
        machines = Machines(directory, running, "seeds")
        address = machines.others[0].cluster.members()[0].address
        assert "address of b" in machines.doctor("node", "--name node", f"--peers b={address}")["found"]
        with pytest.raises(coord.IdentityError, match="split brain"):
            machines.open("node", options=LONG_TIMEOUTS, mode="process", timeout=60)

        for name, other in zip("bc", machines.others, strict=True):
            other.stop(0.1)
            (directory / name).rename(directory / f"{name}.old")
            machines.open(name, join=True)
        assert machines.open("node", options=LONG_TIMEOUTS).config.get("kept", linearizable=True, timeout=60) == "yes"
        assert not machines.doctor("node")
