"""Collects the facts for `who_serves.decide`, applies its decision, and reports work that no process serves.

The plugins in `coord.contrib` call `Serving.request`, and start the coordinator in the background. `Serving`
overrides a decision in one case: if the decision has a `fallback`, and no other process serves the work.

A process that declares work but never uses its coordinator is not connected. After three times `UNSERVED_SECONDS`, it
opens a temporary client, and asks the group whether other processes serve that work. Tests, the built-in commands of
frameworks, gunicorn's master, and processes with COORD_SERVE=0 or serve=False skip this check.
"""

import math
import os
import random
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import Protocol
from weakref import WeakMethod

from coord._client.loop import Loop
from coord._host import processes
from coord._logs.logs import Log
from coord._platform import forks
from coord._platform.clock import clock
from coord._process import delayed, frameworks, gunicorn, server, uwsgi
from coord._process.who_serves import BROKER_ADVICE, BROKER_REASON, START_ADVICE, Decision, Evidence, Facts, decide
from coord._records.work import Work, description_of
from coord._settings import variables
from coord.errors import ConfigurationError, CoordError

_log = Log("coord.host")

#: Work that no process serves is reported after this many seconds. Web servers replace their workers sooner.
UNSERVED_SECONDS = 15.0
#: A task runner's child takes unserved work over after this many seconds. Its parent needs no time to start.
_CHILD_SECONDS = 3.0
#: Unserved work is not reported for this many seconds while a plugin awaits the application's startup, which may hang.
_STARTUP_SECONDS = 600.0
#: Seconds between two checks for unserved work, and between two wake-ups of the loop of a process that does not serve.
_CHECK_SECONDS, _WAKE_SECONDS = 5.0, 1.0
_UNSERVED = (
    "%s serves %s. %s declares this work but does not run it, because %s. If this process should run it, %s. "
    "Otherwise, check that the server or `coord worker` is running, and check its log."
)


class KitMode(Enum):
    """How `coord.testing` uses a coordinator. Its results do not depend on the runner's processes or variables."""

    GROUP = auto()
    #: Inside `in_memory`, a schedule runs only when it is called, and no recovery connects to a database.
    IN_MEMORY = auto()
    IN_MEMORY_WITHOUT_SERVING = auto()


class ServedWork(Protocol):
    """Background work that runs only while `Serving.active` is true."""

    def serving_changed(self) -> None:
        """Start or stop the work. Runs on the loop's thread."""

    def unserved(self) -> list[Work]:
        """Return each part of the work that no other process serves. May block."""


class Serving:
    """Whether one coordinator serves. Only the loop's thread calls `add`, and the methods of its work."""

    def __init__(self) -> None:
        """Raises ConfigurationError if COORD_SERVE is invalid."""
        variables.serve_setting()
        self._created_in = os.getpid()
        self._argument: bool | None = None
        #: Serve only after `request`, or if COORD_SERVE is set. This is the rule of `coord.from_env`.
        self.explicit = False
        #: The arguments of `request`, each with the process that has passed it.
        self._requests: set[tuple[int, Evidence]] = set()
        #: Why a plugin keeps this process from serving for now.
        self._suspended = ""
        #: By process id, until when a plugin's wait for the application's startup counts as loading.
        self._startup_deadlines: dict[int, float] = {}
        #: An ASGI plugin is waiting for the startup of the application's lifespan.
        self.is_in_lifespan_startup = False
        #: The Celery plugin is waiting for its worker to become ready.
        self.awaits_broker = False
        self.test_kit: KitMode | None = None
        #: The coordinator uses the temporary group of a test run, where unserved work is intended.
        self.is_temporary = False
        #: Returns the unserved work without starting the coordinator, or raises CoordError. None for a Node.
        self.ask_group: Callable[[], list[str]] | None = None
        #: The coordinator was running when this process was forked, and this process has not called `start`.
        self.has_only_inherited = False
        frameworks.flask_command()  # cache the command, because click reports it only on the main thread
        self.reset()

    def set_argument(self, serve: bool | None) -> None:
        """Record the `serve` argument of the entry point. Raises ConfigurationError if it is invalid."""
        if serve is not None and not isinstance(serve, bool):
            raise ConfigurationError(f"serve={serve!r}: expected True, False or None")
        self._argument = serve

    def reset(self) -> None:
        """Drop the state of the coordinator's previous lifetime."""
        self._loop: Loop | None = None
        self._work: dict[ServedWork, None] = {}
        #: Called on the loop's thread when work is added or `active` changes, before the work starts.
        self.on_change: Callable[[], None] = lambda: None
        #: The decision not to serve that is in effect.
        self._exemption: Decision | None = None
        #: The decision not to serve that is overridden, because no other process served the work.
        self._waived: Decision | None = None
        self._check_at = -math.inf
        self._unserved_since = math.inf
        self._wake_at = -math.inf
        #: The timer of `expect_start` has been set.
        self.expects_start = False
        #: The work that was last reported as unserved.
        self.unserved: list[Work] = []

    @property
    def active(self) -> bool:
        """Whether work may run. Valid once the work has been added."""
        return self._exemption is None

    @property
    def is_in_memory(self) -> bool:
        return self.test_kit in (KitMode.IN_MEMORY, KitMode.IN_MEMORY_WITHOUT_SERVING)

    @property
    def evidence(self) -> Evidence:
        this_process = os.getpid()
        return max((each for pid, each in self._requests.copy() if pid == this_process), default=Evidence.NONE)

    @property
    def awaits_request(self) -> bool:
        """Whether this process has yet to be told to serve, although its coordinator may be running."""
        return self.explicit and self.evidence is Evidence.NONE

    @property
    def wanted(self) -> bool | None:
        """The setting of COORD_SERVE, or else of the `serve` argument."""
        try:
            return variables.serve_setting(self._argument)
        except ConfigurationError:  # COORD_SERVE became invalid after the constructor, and the loop must not fail
            return None

    @property
    def is_loading(self) -> bool:
        """Whether a server is still starting the application, which may include a long migration."""
        return frameworks.is_loading() or clock() < self._startup_deadlines.get(os.getpid(), -math.inf)

    def is_lasting(self) -> bool:
        """Return whether this process is long-lived, and should end only after its coordinator has stopped.

        The children of pools and job runners normally end with `os._exit` or a signal. A child therefore counts only if
        it is a web server's worker. A reloader may kill a development server at any time.
        """
        if self.test_kit or frameworks.role() is not None or frameworks.is_development_server():
            return False
        if os.getpid() == self._created_in and not processes.is_fork() and not forks.is_multiprocessing_child():
            return True
        is_worker = gunicorn.is_worker() or uwsgi.is_child_of_master() or self.evidence >= Evidence.REQUESTS
        return is_worker and server.handles_sigterm()

    def calls_outlast_outage(self) -> bool:
        """Return whether a lock, read, write or watch without a timeout waits, because its error could halt a server.

        uvicorn ignores signals during a lifespan's startup, so a wait there needs gunicorn, which kills such a worker
        at shutdown. gunicorn's `--timeout` does not apply to a worker that is still starting.
        """
        if uwsgi.is_host() and not uwsgi.is_worker():
            return False  # its first process ignores SIGTERM while loading, and has no workers to protect yet
        if frameworks.is_dedicated_worker and not self._requests:
            return True  # `coord worker` makes its request once it has loaded the application
        return frameworks.is_loading() or (self.is_in_lifespan_startup and gunicorn.is_worker())

    def begin_startup(self) -> None:
        """Record that a plugin will start the work once the application has started."""
        self._startup_deadlines[os.getpid()] = clock() + _STARTUP_SECONDS

    def end_startup(self) -> None:
        self._startup_deadlines.clear()

    def request(self, evidence: Evidence = Evidence.STARTED) -> None:
        """Tell this process to serve. A forked child does not inherit the request. Never blocks."""
        if evidence <= self.evidence:
            return
        self.end_startup()
        self._requests.add((os.getpid(), evidence))
        is_start = self.explicit and evidence is Evidence.STARTED
        if is_start and self.wanted is not False and (master := frameworks.master()) is not None:
            _log.warning(
                "The background work will run in the server's master instead of its workers, where a reload cuts it "
                "off (%s). Replace start() with coord.contrib.wsgi.serve(here).",
                master.reason,
            )
        self._apply_soon()

    def forget_requests(self) -> None:
        self._requests.clear()

    def expect_start(self, check: Callable[[], None]) -> None:
        """Call the method `check` once the coordinator should have started. Safe in a fork hook."""
        is_wanted = self.explicit and self.wanted
        if self.expects_start or self.test_kit or uwsgi.forks_without_hooks() or frameworks.is_dedicated_worker:
            return
        if frameworks.is_test_run() and not is_wanted:
            return
        # Python warns about a fork in a process with threads, and each worker sets its own timer in its fork hook.
        # `master_reason` is not safe in that hook, which runs only in other processes than the handle's first.
        if os.getpid() == self._created_in and gunicorn.master_reason():
            return
        self.expects_start = True
        find = WeakMethod(check)

        def call() -> None:
            if (method := find()) is not None:
                method()

        # A short script ends before the check, and so logs no warning.
        delayed.call_later(forks.SETTLE_SECONDS if is_wanted else 3 * UNSERVED_SECONDS, call)

    def report_unstarted(self, name: str, work: list[str]) -> None:
        """Warn if no other process serves the `work` of a coordinator that has not started. Blocks."""
        if not decide(self._facts()._replace(evidence=Evidence.LOADED)).serves or frameworks.is_test_run():
            return  # this process is not meant to serve, and a test run must not connect to the real group
        subject = "coord could not check whether any process"
        with suppress(CoordError):
            if self.ask_group is not None:
                work = self.ask_group()
                subject = "No process"
        if work and self.evidence is Evidence.NONE and self._loop is None:
            reason = BROKER_REASON if self.awaits_broker else "its coordinator has not started"
            advice = BROKER_ADVICE if self.awaits_broker else START_ADVICE
            _log.warning(_UNSERVED, subject, ", ".join(work), name, reason, advice)

    def suspend(self, reason: str) -> None:
        """Start no work until this is called with an empty `reason`. Safe in a signal handler."""
        self._suspended = reason
        self._apply_soon()

    def _apply_soon(self) -> None:
        if (loop := self._loop) is not None and loop.running:
            loop.post(partial(self._apply, loop))

    def decision(self) -> Decision:
        return decide(self._facts())

    def _facts(self) -> Facts:
        if self.test_kit is KitMode.IN_MEMORY_WITHOUT_SERVING:
            return Facts(suspension="it is inside in_memory(serve=False)")
        if self.test_kit:
            return Facts(suspension=self._suspended, evidence=Evidence.DEDICATED)
        return Facts(
            suspension=self._suspended,
            evidence=self.evidence,
            setting=self.wanted,
            has_variable=variables.text("serve") is not None,
            is_explicit=self.explicit,
            role=frameworks.role(),
            is_other_program=self.explicit and frameworks.is_other_program(),
            has_only_inherited=self.has_only_inherited and forks.is_multiprocessing_child(),
            awaits_broker=self.awaits_broker,
        )

    def add(self, work: ServedWork, loop: Loop) -> None:
        if not loop.running:
            return
        if self._loop is not loop:
            self._loop = loop
            # A process may become a gunicorn master or a pool process after it has imported the application.
            loop.periodic_tasks.append(partial(self._refresh, loop))
            self._apply(loop)
        self._work[work] = None
        self.on_change()
        self._keep_awake(loop)

    def discard(self, work: ServedWork) -> None:
        self._work.pop(work, None)

    def _apply(self, loop: Loop) -> None:
        decision = self.decision()
        exemption = None if decision.serves or decision == self._waived else decision
        if exemption == self._exemption:
            return
        self._exemption = exemption
        self._unserved_since = math.inf
        if exemption is None:
            self._retract()
        self._set_unserved(loop, [])
        if exemption is not None:
            _log.debug("%s runs no background work, because %s.", loop.name, exemption.reason)
        self.on_change()
        for work in list(self._work):
            work.serving_changed()

    def _keep_awake(self, loop: Loop) -> None:
        """Make the loop run its periodic tasks. An idle client with a long `session_ttl` rarely wakes by itself."""
        if not self.active and self._work and loop.clock() >= self._wake_at:
            self._wake_at = loop.clock() + _WAKE_SECONDS
            loop.later(_WAKE_SECONDS, partial(self._keep_awake, loop))

    def _refresh(self, loop: Loop) -> None:
        self._apply(loop)
        self._keep_awake(loop)
        if self.test_kit or self.is_temporary or self._suspended:
            return
        # A master hands the work back once other processes serve all of it.
        checks = not self.active or (self._waived is not None and self._waived.fallback == "master")
        if checks and (self._work or self.unserved) and loop.clock() >= self._check_at:
            self._check_at = math.inf
            thread = loop.executor("serving")
            thread.run(partial(self._check, loop, list(self._work)))
            thread.close()

    def _check(self, loop: Loop, work: list[ServedWork]) -> None:
        """Find the work that no other process serves. Runs on a separate thread, because the queries block."""
        unserved = None
        try:
            unserved = sorted({part for each in work for part in each.unserved()}, key=description_of)
        except CoordError as error:
            _log.debug("%s cannot check whether its background work has a server: %s", loop.name, error)
        finally:
            loop.post(partial(self._checked, loop, unserved))

    def _checked(self, loop: Loop, unserved: list[Work] | None) -> None:
        """Act on the result of `_check`, which is None if the check failed."""
        now = loop.clock()
        exemption = self._exemption
        # The jitter keeps two processes from handing the work back to each other at the same moment.
        self._check_at = now + _CHECK_SECONDS * random.SystemRandom().uniform(0.5, 1.0)
        if unserved == []:
            self._retract()
        if exemption is None and unserved == []:
            self._waived = None
            self._apply(loop)
        if exemption is None or not unserved or self._is_starting(loop):
            self._unserved_since = math.inf
            self._set_unserved(loop, [])
            return
        self._check_at = now
        self._unserved_since = min(self._unserved_since, now)
        arguments = ", ".join(map(description_of, unserved)), loop.name, exemption.reason
        delay = _CHILD_SECONDS if exemption.fallback == "child" else UNSERVED_SECONDS
        if exemption.fallback and now >= self._unserved_since + delay:
            _log.warning(
                "No process serves %s, so %s now runs its background work, although %s. Declare the work in a "
                "long-lived worker and call start() there, or %s if this process should run it. Forked "
                "workers inherit the work only with on_fork='attach'.",
                *arguments,
                exemption.advice,
            )
            self._waived = exemption
            self._apply(loop)
        elif now >= self._unserved_since + UNSERVED_SECONDS:
            self._check_at = now + _CHECK_SECONDS
            if unserved != self.unserved:
                _log.warning(_UNSERVED, "No process", *arguments, exemption.advice)
            self._set_unserved(loop, unserved)

    def _retract(self) -> None:
        if self.unserved and self._work:
            _log.warning("A process now serves %s.", ", ".join(map(description_of, self.unserved)))

    def _is_starting(self, loop: Loop) -> bool:
        """Return whether the application's startup is still in progress, as in the wait for a migration's lock."""
        requests = loop.local.requests
        is_waiting = len(requests) > requests.held or self.is_loading
        return self.awaits_request and is_waiting and not self.unserved

    def _set_unserved(self, loop: Loop, unserved: list[Work]) -> None:
        if unserved != self.unserved:
            self.unserved = unserved
            loop.engine.counters.changed()
