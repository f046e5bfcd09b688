"""One worker process of `coord demo`: an application like the README's example, with a member of its own.

It reads commands from stdin. At the end of that input, the demo has finished or was killed, so the worker stops and
removes the demo's files.
"""

import os
import queue
import shutil
import sys
import threading
from collections.abc import Callable, Generator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import coord
from coord._platform.clock import clock
from coord._platform.forks import ForkGuard
from coord._platform.own_threads import new_thread
from coord.cli.demo.journal import Writer
from coord.metrics.collector import GLOBAL
from coord.metrics.http import Server

#: The time that an invoice takes, during which its worker holds the lock.
_WORK_SECONDS = 0.1
#: The data is about to be deleted, so a stop need not wait long for members that have already gone.
_STOP_SECONDS = 1.0


class Worker:
    def __init__(self, here: coord.Coordinator, journal: Writer) -> None:
        self.commands: queue.SimpleQueue[str] = queue.SimpleQueue()
        self.ending = threading.Event()
        self._here = here
        self._journal = journal
        self._leadership: coord.Leadership | None = None
        self._currency = "EUR"
        self._is_paused = False
        self._should_stall = False

        @here.on_leader
        def lead(leadership: coord.Leadership) -> Generator[None]:
            self._leadership = leadership
            journal.write("elected", token=leadership.token)
            yield

        @here.locked("invoices")
        def write_invoice(hold: coord.Hold) -> None:
            self._record_holding(hold)
            number = here.config.get("invoices/last", 0) + 1
            with here.config.transaction() as change:
                change.require(hold)  # rejects the write of a worker that has lost the lock
                change.put("invoices/last", number)
            # The time is read before the currency, so that no invoice after a flag's entry has the old currency.
            journal.write("invoice", at=clock(), token=hold.token, number=number, text=self._currency)
            self._work(hold)

        self._write_invoice = write_invoice

    def run(self) -> None:
        """Write invoices until the worker ends, and obey the demo's commands between them."""
        try:
            self._here.config.watch("flags/currency", callback=self._on_flag, retry=True)
            while not self.ending.is_set():
                if self._is_paused or not self.commands.empty():
                    self._retry(partial(self._obey, *self.commands.get().split()))
                else:
                    self._retry(self._write_invoice)
        except Exception as error:
            if not self.ending.is_set():
                self._journal.write("failed", text=repr(error))

    def _on_flag(self, event: coord.Event) -> None:
        self._currency = event.value
        self._journal.write("flag", text=event.value)

    def _work(self, hold: coord.Hold) -> None:
        """Spend some time in the lock. A leader that was asked to stall stays there until the demo kills it."""
        while not self.ending.wait(_WORK_SECONDS):
            self._record_holding(hold)
            if not (self._should_stall and self._leadership is not None and self._leadership.held()):
                break
            self._journal.write("stalled", token=hold.token)
        self._should_stall = False

    def _record_holding(self, hold: coord.Hold) -> None:
        # Reading the token raises LockLost after a loss, so the lock was still held at any time read before it.
        at = clock()
        self._journal.write("holding", at=at, token=hold.token)

    def _obey(self, command: str, argument: str = "") -> None:
        match command:
            case "flag":
                self._here.config["flags/currency"] = argument
            case "stall":
                self._should_stall = True
            case "pause":
                self._is_paused = True
                self._journal.write("paused")
            case "resume":
                self._is_paused = False
            case "report":
                status = self._here.status()
                last = self._here.config.get("invoices/last", 0)
                self._journal.write("replica", applied=status.applied_index, text=status.state_hash, number=last)

    def _retry(self, action: Callable[[], object]) -> None:
        """Call `action` until it succeeds, because calls time out and leases expire on an overloaded machine."""
        while not self.ending.is_set():
            try:
                action()
                return
            except coord.RetryableError, coord.OutcomeUnknown, coord.OwnershipError:
                self.ending.wait(_WORK_SECONDS)


def _serve(name: str, directory: Path, names: list[str], journal: Writer) -> None:
    """Run the worker until the end of stdin."""
    peers = {each: f"ipc://{directory}/{each}.sock" for each in names}
    here = coord.Node(name, bind=peers[name], peers=peers, data_dir=directory / name, group="demo")
    worker = Worker(here, journal)
    with ExitStack() as stack:
        here.start()
        stack.callback(here.stop, timeout=_STOP_SECONDS)
        stack.callback(worker.ending.set)
        # `metrics=0` would start the same server, but would only log the port that the system has chosen.
        server = Server("127.0.0.1", 0, here.health(), GLOBAL, ForkGuard())
        stack.callback(server.close)
        journal.write("started", text=f"127.0.0.1:{server.server_port}")
        new_thread(worker.run, name="demo-worker").start()
        for line in sys.stdin:
            worker.commands.put(line)


def main(name: str, journal_path: str, *names: str) -> None:
    directory = Path(journal_path).parent
    with closing(Writer(Path(journal_path), name)) as journal:
        try:
            _serve(name, directory, list(names), journal)
        except Exception as error:
            journal.write("failed", text=repr(error))
            sys.stdin.read()  # the demo needs its files until it has read this entry
    # Windows can delete neither the current directory nor the open file behind stderr.
    os.chdir(directory.parent)
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())
    # Each worker removes all files, because another may be dead.
    shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
