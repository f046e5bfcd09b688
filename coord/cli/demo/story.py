"""The steps of `coord demo`, and the timeline that it prints about them."""

import math
import time
from collections.abc import Callable

from coord._backends.control.errors import CommandError
from coord._platform.clock import clock
from coord.cli.demo.journal import Entry, Kind
from coord.cli.demo.processes import NAMES, Workers
from coord.cli.demo.scrape import scrape
from coord.cli.demo.verification import find_violations
from coord.cli.output import BOLD, CYAN, DIM, GREEN, RED, YELLOW, style

#: The demo fails if one step takes longer than this; each should take a few seconds at most.
LIMIT_SECONDS = 60.0
#: How long the workers run undisturbed between two steps, so that a viewer can follow.
_PAUSE_SECONDS = 1.2
_POLL_SECONDS = 0.05
#: The width of the timeline's first column.
_INDENT = " " * 9


class Story:
    """One run of the demo."""

    def __init__(self, workers: Workers) -> None:
        self._workers = workers
        self._started_at = clock()
        #: The journal entries that have been read so far, in the order of their times.
        self._entries: list[Entry] = []

    def run(self, *, keep: bool) -> bool:
        """Run the demo, and return whether the verification passed. Raises CommandError if the demo cannot finish."""
        self._start()
        time.sleep(_PAUSE_SECONDS)
        self._change_flag()
        time.sleep(_PAUSE_SECONDS)
        killed = self._kill_leader()
        time.sleep(_PAUSE_SECONDS)
        self._restart(killed)
        time.sleep(_PAUSE_SECONDS)
        self._show_metrics()
        passed = self._verify()
        if keep and passed:
            self._run_until_interrupted()
            return self._verify()
        return passed

    # -- the steps

    def _start(self) -> None:
        for name in NAMES:
            self._workers.start(name)
        self._print("started the workers a, b and c, which take turns with a lock to number invoices")
        elected = self._first("elected", "no leader was elected")
        self._print(f"{elected.worker} is elected leader", GREEN)
        for invoice in self._from_each("invoice", "a worker wrote no invoice"):
            self._print_invoice(invoice)

    def _change_flag(self) -> None:
        self._workers.send("flag USD", NAMES[0])
        self._print("changing the flag flags/currency to USD", CYAN)
        seen = self._from_each("flag", "a worker did not see the flag")
        self._print("the watches of a, b and c have seen USD", CYAN)
        self._print_invoice(self._first("invoice", "no invoice was written", since=seen[-1].at))

    def _kill_leader(self) -> str:
        """Kill the leader while it holds the lock, wait for the takeover, and return the killed worker's name."""

        def ask_to_stall() -> list[Entry]:
            # Asked repeatedly, because an overloaded machine may move the leadership meanwhile.
            self._workers.send("stall", self._leader())
            return self._find("stalled")

        stalled = self._until(ask_to_stall, "the leader did not take the lock")[-1]
        old = stalled.worker
        killed_at = clock()
        self._workers.kill(old)
        self._print(f"killed the leader, {old}, with SIGKILL while it held the lock with token {stalled.token}", RED)
        elected = self._first("elected", "no new leader was elected", since=killed_at)
        self._print(f"{elected.worker} is elected leader, {elected.at - killed_at:.2f} s after the kill", GREEN)
        invoice = self._first("invoice", "no worker took over the lock", since=killed_at)
        self._print_invoice(invoice, f", {invoice.at - killed_at:.2f} s after the kill")
        return old

    def _restart(self, name: str) -> None:
        at = clock()
        self._workers.start(name)
        self._print(f"restarted {name} with its existing data directory", YELLOW)
        flag = self._first("flag", f"{name} did not see the flag", since=at, worker=name)
        self._print_invoice(self._first("invoice", f"{name} wrote no invoice", since=flag.at, worker=name))

    def _show_metrics(self) -> None:
        leader = self._leader()
        lines = self._until(lambda: scrape(self._address(leader)), f"{leader} served no metrics")
        self._print(f"scraped the Prometheus metrics of {leader}, which include:")
        for line in lines:
            print(_INDENT + style(line, DIM), flush=True)

    def _verify(self) -> bool:
        """Pause the workers, let them record their replicas, and check all journals."""
        at = clock()
        self._workers.send("pause", *NAMES)
        self._from_each("paused", "a worker did not pause", since=at)
        self._until(self._report_replicas, "the members did not reach the same log index")
        entries = self._workers.all_entries()
        violations = find_violations(entries)
        self._print("checked the workers' journals:")
        for violation in violations:
            print(f"{_INDENT}{style('wrong', RED)}  {violation}", flush=True)
        if not violations:
            invoices = sum(entry.kind == "invoice" for entry in entries)
            for result in (
                f"no number was repeated in {invoices} invoices",
                "no two workers held the lock at the same time",
                "all three replicas match",
            ):
                print(f"{_INDENT}{style('ok', GREEN)}  {result}", flush=True)
        return not violations

    def _report_replicas(self) -> bool:
        """Let each worker record its replica, and return whether all have applied the same log entries.

        Each member has applied the writes of its own paused worker, so a common index covers every invoice.
        """
        at = clock()
        self._workers.send("report", *NAMES)
        replicas = self._from_each("replica", "a worker did not report its replica", since=at)
        return len({replica.applied for replica in replicas}) == 1

    def _run_until_interrupted(self) -> None:
        try:
            self._workers.send("resume", *NAMES)
            for name in NAMES:
                address = self._address(name)
                url = f"http://{address}/"
                self._print(f"{name} serves metrics at {url}metrics and the status page at {url}")
            self._print("running until Ctrl-C", BOLD)
            while True:
                self._workers.new_entries()  # notices a failure; keeping the entries would fill the memory
                time.sleep(_POLL_SECONDS)
        except KeyboardInterrupt:
            self._print("checking once more")

    # -- reading the journals

    def _until[T](self, find: Callable[[], T], failure: str) -> T:
        """Read the journals until `find` returns a true value, and return that value."""
        deadline = clock() + LIMIT_SECONDS
        while True:
            self._entries += self._workers.new_entries()
            self._entries.sort(key=lambda entry: entry.at)
            if found := find():
                return found
            if clock() >= deadline:
                raise CommandError(f"the demo failed: {failure} within {LIMIT_SECONDS:g} s")
            time.sleep(_POLL_SECONDS)

    def _find(self, kind: Kind, since: float = -math.inf, worker: str = "") -> list[Entry]:
        return [one for one in self._entries if one.kind == kind and one.at >= since and worker in ("", one.worker)]

    def _first(self, kind: Kind, failure: str, *, since: float = -math.inf, worker: str = "") -> Entry:
        """Wait for an entry of this kind, and return the first."""
        return self._until(lambda: self._find(kind, since, worker), failure)[0]

    def _from_each(self, kind: Kind, failure: str, *, since: float = -math.inf) -> list[Entry]:
        """Wait for the first entry of this kind from each worker, and return them in the order of their times."""
        firsts = [self._first(kind, failure, since=since, worker=name) for name in NAMES]
        return sorted(firsts, key=lambda entry: entry.at)

    def _leader(self) -> str:
        return self._find("elected")[-1].worker

    def _address(self, name: str) -> str:
        return self._find("started", worker=name)[-1].text

    # -- printing

    def _print(self, text: str, colour: str = "") -> None:
        print(f"{style(f'{clock() - self._started_at:5.1f} s', DIM)}  {style(text, colour)}", flush=True)

    def _print_invoice(self, invoice: Entry, remark: str = "") -> None:
        self._print(
            f"{invoice.worker} has the lock with token {invoice.token}, and writes invoice {invoice.number} "
            f"in {invoice.text}{remark}"
        )
