"""Three workers with yielding functions, and the faults that end their terms."""

import itertools
import os
import signal
from unittest import mock

from real.campaigns.terms import checker, worker
from support import journal
from support.harness import SECRET
from support.waiting import until

#: Also the lock-delay, and so the time that a partitioned leader has for its cleanup.
SESSION_TTL = 4
_POLL_SECONDS = 0.1


class Campaign:
    """Sync and async workers alternate. Each fault hits the process that runs one of the works, which also alternate.

    On a busy machine, any term may end at any time, so a fault waits only for states that follow in either case.
    """

    def __init__(self, harness, deployment, *arguments):
        self._harness = harness
        self._arguments = arguments
        self._forms = itertools.cycle(["sync", "async"])
        self._works = itertools.cycle(worker.WORKS)
        self._elections = itertools.cycle(worker.ELECTIONS)
        self._workers = {}
        harness.enter_context(mock.patch.dict(os.environ, {journal.VARIABLE: str(harness.journal.path)}))
        variables = {"COORD_OPTIONS": f"session_ttl={SESSION_TTL}"}
        if deployment == "three_hosts":
            hosts = harness.deploy(deployment, isolated=True, COORD_SECRET=SECRET, **variables)
        else:
            hosts = harness.deploy(deployment, clients=3, **variables)
        for host in (hosts * 3)[:3]:
            self._start(host)
        self._settle()

    def run(self, faults):
        for fault in faults:
            fault(self)
            self._settle()

    def terms(self):
        return checker.terms_in(self._events())

    def check(self):
        found = checker.violations(self.terms())
        assert not found, f"two terms have worked at once: {found}"

    # -- the faults

    def transfer(self):
        term = self._settle()[next(self._elections)]
        host, _ = self._workers[term.pid]
        command = "-m", "coord.cli", "election", "transfer", term.work

        def is_transferred():  # the command fails until a second worker campaigns
            program = host.start(*command, forked=False)
            program.wait(None)
            return program.exit_code == 0

        until(is_transferred, "a transfer")
        self._await_end(term)

    def resignation(self):
        term = self._settle()[next(self._elections)]
        assert self._workers[term.pid][1].ask(term.work) == "resigned"
        self._await_end(term)

    def stop(self):
        host, program = self._victim()
        assert program.terminate() in (0, -signal.SIGTERM), program  # `wait` passes the signal on after the stop
        assert not [term for term in self.terms() if term.pid == program.pid and term.is_open], "no cleanup at a stop"
        self._start(host)

    def kill(self):
        host, program = self._victim()
        program.kill()
        self._record(checker.KILLED, program)
        self._start(host)

    def pause(self):
        _, program = self._victim()
        program.pause()
        self._record(checker.PAUSED, program)
        self._await_work_elsewhere(program)
        self._record(checker.RESUMED, program)
        program.resume()

    def partition(self):
        host, program = self._victim()
        self._harness.network.isolate(host.name)
        self._await_work_elsewhere(program)
        self._harness.network.heal()

    def outage(self):
        store, network = self._harness.store, self._harness.network
        if store:
            store.kill()
        else:
            network.isolate(*network.names)
        until(lambda: not any(term.is_open for term in self.terms()), "all cleanups", interval=_POLL_SECONDS)
        if store:
            store.start()
        else:
            network.heal()

    # -- their steps

    def _start(self, host):
        program = host.start("-m", worker.__name__, next(self._forms), *self._arguments, forked=False)
        self._workers[program.pid] = host, program

    def _victim(self):
        return self._workers[self._settle()[next(self._works)].pid]

    def _events(self):
        return self._harness.journal.events(checker.KIND)

    def _record(self, event, program):
        journal.record(checker.KIND, [event, program.pid])

    def _await_end(self, term):
        def has_ended():
            return not any(each.is_open for each in self.terms() if each.first == term.first)

        until(has_ended, f"the cleanup of {term}", interval=_POLL_SECONDS)

    def _await_work_elsewhere(self, program):
        self._await_steps(lambda term: term.pid != program.pid, "the successors")

    def _settle(self):
        """Wait until each work has exactly one open term, which makes progress. Return those terms by work."""
        return self._await_steps(lambda term: True, "one term of each work")

    def _await_steps(self, is_wanted, what):
        now = len(self._events())

        def working():
            terms = [term for term in self.terms() if term.is_open and is_wanted(term)]
            is_complete = sorted(term.work for term in terms) == sorted(worker.WORKS)
            return is_complete and all(term.last >= now for term in terms) and {term.work: term for term in terms}

        return until(working, what, interval=_POLL_SECONDS)
