"""Starts the workers, and moves them through the steps around a fault."""

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import coord
from real.promises import checker
from real.promises.journal import NEVER, NEW, OLD, Journal
from real.promises.kinds import JOBS, KINDS
from support import command_line
from support.checkout import search_path
from support.waiting import MAX_WAIT


class Stalled(Exception):
    """An event that the scenario waited for did not occur."""


class Scenario(ExitStack):
    """Kills its workers at the end. Their logs and the journal stay in `directory`."""

    def __init__(self, directory, backend_class, options, kinds):
        super().__init__()
        self.journal = Journal(directory)
        #: The names of the kinds that the workers run, in the order of their start. Waits ignore all other kinds.
        self.kinds = [kind.name for kind in KINDS if kind.name in kinds]
        self.backend = None
        self.workers = {}
        self._backend_class = backend_class
        self._options = options

    def start(self, options="", has_rival=True):
        """Return when the old host runs all its work, and the new host competes for it."""
        self.backend = self._backend_class(self)
        for host in self.backend.hosts:
            self._start_worker(host, options)
        self._await_steps(*(f"ready-{host}" for host in self.backend.hosts))
        self.journal.announce(f"start-{OLD}")
        self._await("the first run", self.kinds, lambda history, kind: history.runs(kind))
        if has_rival:
            self.journal.announce(f"start-{NEW}")
            self._await_steps(f"started-{NEW}")
            # No check depends on this pause, but a successor that is already queued starts soonest.
            time.sleep(1)
        self.journal.announce("fault")

    def finish(self):
        """Let the work handle its remaining rows, and wait until it has."""
        self.journal.announce("finish")
        self._await("the last row", self.kinds, lambda history, kind: checker.has_resumed(history, kind, kind in JOBS))

    def await_signals(self, kinds):
        self._await_kinds("a signal", kinds, lambda history, kind: history.victim(kind).ended < NEVER)

    def await_successors(self, kinds):
        def is_settled(history, kind):
            # A job that is done too early gets no successor. The checker reports that.
            return min(history.succeeded(history.victim(kind)), history.first("done", kind)) < NEVER

        self._await_kinds("a successor", kinds, is_settled)

    def await_session(self, *states):
        """Wait until the old host's session is in one of `states`."""

        def is_reached(history, host):
            return ["VALID", *history.session_states(host)][-1] in states

        self._await(f"the session state {' or '.join(states)}", [OLD], is_reached)

    def command(self, *arguments):
        """Run an operator's command on the new host, until it succeeds. Returns its output."""
        deadline = time.monotonic() + MAX_WAIT
        while (result := command_line.run(*arguments, **self.backend.variables(NEW))).returncode:
            if time.monotonic() > deadline:
                raise Stalled(f"coord {' '.join(arguments)} keeps failing: {result.stderr}")
            time.sleep(0.5)
        return result.stdout

    def kill(self, host):
        """Kill a worker and its commands. Idempotent."""
        if worker := self.workers.pop(host, None):
            with worker, suppress(ProcessLookupError):
                os.killpg(worker.pid, signal.SIGKILL)

    def _start_worker(self, host, options):
        variables = self.backend.variables(host)
        variables["COORD_NAME"] = host
        variables["COORD_OPTIONS"] = " ".join([variables.get("COORD_OPTIONS", ""), self._options, options])
        variables["PYTHONPATH"] = search_path(Path(coord.__file__).parent.parent)
        directory = self.journal.directory
        with (directory / f"{host}.log").open("ab") as log:
            self.workers[host] = subprocess.Popen(
                [
                    *self.backend.prefix(host),
                    sys.executable,
                    "-m",
                    "real.promises.worker",
                    directory,
                    host,
                    *self.kinds,
                ],
                env=command_line.environment(**variables),
                cwd=directory,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.callback(self.kill, host)

    def _await_steps(self, *steps):
        self._await("a step", steps, lambda history, step: history.first(step) < NEVER)

    def _await_kinds(self, what, kinds, condition):
        self._await(what, kinds & set(self.kinds), condition)

    def _await(self, what, names, condition):
        deadline = time.monotonic() + MAX_WAIT
        while True:
            history = self.journal.read()
            names = sorted(name for name in names if not condition(history, name))
            if not names:
                return
            if time.monotonic() > deadline:
                raise Stalled(f"gave up waiting for {what}: {', '.join(names)}")
            time.sleep(0.2)
