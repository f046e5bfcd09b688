"""Decides whether this process serves, which means that it runs schedules, leader hooks and shard functions.

A handle from `coord.from_env` serves only where it is told to. Any other coordinator serves unless it is told not to,
or `coord._process.frameworks` knows that the process is not a long-lived worker. A process that does not serve keeps
checking that another process does.
"""

from __future__ import annotations

import math
import os
import random
from collections.abc import Callable
from enum import IntEnum, auto
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, Protocol
from weakref import WeakMethod

from coord._platform import forks, variables
from coord._platform.logs import Log
from coord._platform.modules import is_main_imported_again
from coord._process import delayed, frameworks, gunicorn, uwsgi
from coord.errors import ConfigurationError, CoordError

if TYPE_CHECKING:
    from coord._client.loop import Loop

_log = Log("coord.host")

#: Seconds for which work may have no server before this is reported. Servers replace their workers sooner.
UNSERVED_SECONDS = 15.0
#: The same for the child of a task runner, whose parent is already running and so needs no time to start.
_CHILD_SECONDS = 3.0
#: Seconds between two checks while all work has a server, and while some has none.
_CHECK_SECONDS, _WAKE_SECONDS = 5.0, 1.0

#: The processes in which any coordinator has been told to serve.
_serving_pids: set[int] = set()


class Evidence(IntEnum):
    """Why a process should serve, from the weakest reason to the strongest."""

    NONE = auto()
    #: It has loaded an application with a plugin, or has COORD_SERVE=1. Both are true of a server's master too.
    LOADED = auto()
    #: The application has called `start`. A reloader runs that code too.
    STARTED = auto()
    #: It handles real requests.
    REQUESTS = auto()
    #: It is `coord worker`, which may share COORD_SERVE=0 with the web server.
    DEDICATED = auto()


class Exemption(NamedTuple):
    """Why a process does not serve."""

    reason: str
    #: If its work has had no server for this many seconds, the process serves after all. Earlier releases let every
    #: process serve, so a program may have declared its work only there.
    fallback_after: float = math.inf
    #: Whether the fallback ends once other processes serve all of the work.
    hands_back: bool = False


class ServedWork(Protocol):
    """Background work that runs only while `Serving.active` is true."""

    def serving_changed(self) -> None:
        """Start or stop the work. Runs on the loop's thread."""

    def unserved(self) -> list[str]:
        """Return a description of each part of the work that no other process serves. May block."""


class Serving:
    """Whether one coordinator serves. Only the loop's thread calls `add`, and the methods of its work."""

    def __init__(self) -> None:
        """Raises ConfigurationError if COORD_SERVE is invalid."""
        variables.serve_setting()
        #: The `serve` argument of `coord.open`.
        self.argument: bool | None = None
        #: Serve only after `request`, or if COORD_SERVE is set. This is the rule of `coord.from_env`.
        self.explicit = False
        #: The arguments of `request`, each with the process that has passed it.
        self._requests: set[tuple[int, Evidence]] = set()
        #: Why a plugin keeps this process from serving for now.
        self._suspended = ""
        #: Set by `coord.testing`, so that results do not depend on the test runner's processes or environment.
        self.always = False
        #: Why `coord.testing` keeps this process from serving, whatever the application or a plugin requests.
        self.disabled = ""
        #: The coordinator was running when this process was forked, and this process has not called `start`.
        self.inherited = False
        frameworks.flask_command()  # other threads cannot find it
        self.reset()

    def reset(self) -> None:
        """Drop the state of the previous run of the coordinator."""
        self._loop: Loop | None = None
        self._work: dict[ServedWork, None] = {}
        self._exemption: Exemption | None = None
        #: The exemption that is ignored because the work had no server.
        self._waived: Exemption | None = None
        self._check_at, self._unserved_since = -math.inf, math.inf
        self._wake_at = -math.inf
        #: The timer of `expect_start` has been set.
        self.expects_start = False
        #: The work that was last reported as having no server.
        self.unserved: list[str] = []

    @property
    def active(self) -> bool:
        """Whether work may run. Valid once the work has been added."""
        return self._exemption is None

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
            return variables.serve_setting(self.argument)
        except ConfigurationError:  # it was changed after the constructor, and this may be the loop's thread
            return None

    def request(self, evidence: Evidence = Evidence.STARTED) -> None:
        """Tell this process to serve. A forked child does not inherit the request. Never blocks."""
        if evidence <= self.evidence:
            return
        self._requests.add((os.getpid(), evidence))
        _serving_pids.add(os.getpid())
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
        if self.expects_start or self.always or uwsgi.forks_without_hooks() or frameworks.is_dedicated_worker:
            return
        if frameworks.is_test_run() and not is_wanted:
            return
        self.expects_start = True
        find = WeakMethod(check)
        # A short script ends sooner, and stays quiet.
        delayed.call_later(forks.SETTLE_SECONDS if is_wanted else 3 * UNSERVED_SECONDS, lambda: (find() or bool)())

    def report_unstarted(self, name: str, work: list[str]) -> None:
        """Warn unless this process is known not to be a worker. Asking the group could take a test run there."""
        if self.explicit:
            may_be_worker = not self._suspended and self.wanted is not False and frameworks.role() is None
            may_be_worker = may_be_worker and not frameworks.is_command_beside_plugin()
        else:
            may_be_worker = self.exemption() is None
        # A script that launches its own server, as with `uvicorn.run("main:app")`, leaves its handle unused. The server
        # loads the application again, in this process or in children, and that copy reports a missing plugin.
        has_serving_copy = os.getpid() in _serving_pids and is_main_imported_again()
        is_launcher = has_serving_copy or frameworks.supervises_asgi_workers()
        if may_be_worker and not is_launcher and not frameworks.is_test_run():
            _log.warning(
                "%s declares %s, but runs none of this work, because its coordinator has not started. Use a plugin "
                "from coord.contrib, which may wait for the first request, or call start(). If only other processes "
                "should run the work, set COORD_SERVE=0.",
                name,
                ", ".join(work),
            )

    def suspend(self, reason: str) -> None:
        """Start no work until this is called with an empty `reason`. Safe in a signal handler."""
        self._suspended = reason
        self._apply_soon()

    def _apply_soon(self) -> None:
        if (loop := self._loop) is not None and loop.running:
            loop.post(partial(self._apply, loop))

    def exemption(self) -> Exemption | None:
        """Return why this process does not serve, or None if it serves."""
        if reason := self.disabled or self._suspended:
            return Exemption(reason)
        if self.always or self.evidence is Evidence.DEDICATED:
            return None
        if (wanted := self.wanted) is False:
            return Exemption("COORD_SERVE=0 is set" if variables.text("serve") else "it has serve=False")
        if self.evidence is Evidence.REQUESTS:
            return None
        if self.explicit:
            return self._explicit_exemption(wanted)
        if wanted:
            return None
        if self.inherited and forks.is_multiprocessing_child():
            return Exemption("it is a multiprocessing child that has not called start()", _CHILD_SECONDS)
        if (role := frameworks.role()) is None:
            return None
        seconds = {"master": UNSERVED_SECONDS, "child": _CHILD_SECONDS}.get(role.kind, math.inf)
        return Exemption(role.reason, seconds, hands_back=role.kind == "master")

    def _explicit_exemption(self, wanted: bool | None) -> Exemption | None:
        excluded = ("supervisor",) if self.evidence is Evidence.STARTED else ("supervisor", "master", "child")
        if (role := frameworks.role()) and role.kind in excluded:
            return Exemption(role.reason)
        if self.awaits_request and not wanted:
            return Exemption("start() has not been called, and no plugin has seen a server or a request")
        return None

    def add(self, work: ServedWork, loop: Loop) -> None:
        if not loop.running:
            return
        if self._loop is not loop:
            self._loop = loop
            # A process may become a gunicorn master or a pool process after it has imported the application.
            loop.periodic_tasks.append(partial(self._refresh, loop))
            self._apply(loop)
        self._work[work] = None
        self._keep_awake(loop)

    def discard(self, work: ServedWork) -> None:
        self._work.pop(work, None)

    def _apply(self, loop: Loop) -> None:
        if (exemption := self.exemption()) == self._waived:
            exemption = None
        if exemption == self._exemption:
            return
        self._exemption, self._unserved_since = exemption, math.inf
        if exemption is None:
            self._retract()
        self._set_unserved(loop, [])
        if exemption is not None:
            _log.debug("%s runs no background work, because %s.", loop.name, exemption.reason)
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
        if self.disabled or self._suspended:
            return
        checks = not self.active or (self._waived is not None and self._waived.hands_back)
        if checks and (self._work or self.unserved) and loop.clock() >= self._check_at:
            self._check_at, thread = math.inf, loop.executor("serving")
            thread.run(partial(self._check, loop, list(self._work)))
            thread.close()

    def _check(self, loop: Loop, work: list[ServedWork]) -> None:
        """Look for work without a server. Runs on a separate thread, because the queries block."""
        unserved = None
        try:
            unserved = sorted({part for each in work for part in each.unserved()})
        except CoordError as error:
            _log.debug("%s cannot check whether its background work has a server: %s", loop.name, error)
        finally:
            loop.post(partial(self._checked, loop, unserved))

    def _checked(self, loop: Loop, unserved: list[str] | None) -> None:
        """Act on the result of `_check`, which is None if the check failed."""
        now, exemption = loop.clock(), self._exemption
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
        arguments = ", ".join(unserved), loop.name, exemption.reason
        if now >= self._unserved_since + exemption.fallback_after:
            _log.warning(
                "No process serves %s, so %s now runs its background work, although %s. Declare the work in a "
                "long-lived worker and call start() there, or pass serve=True if this process should run it. Forked "
                "workers inherit the work only with on_fork='attach'.",
                *arguments,
            )
            self._waived = exemption
            self._apply(loop)
        elif now >= self._unserved_since + UNSERVED_SECONDS:
            self._check_at = now + _CHECK_SECONDS
            if unserved != self.unserved:
                _log.warning(
                    "No process serves %s. %s declares this work but does not run it, because %s. Start a worker "
                    "that serves it, or check that worker's log. If this process should serve it, set COORD_SERVE=1, "
                    "or use a plugin from coord.contrib, which may wait for the first request.",
                    *arguments,
                )
            self._set_unserved(loop, unserved)

    def _retract(self) -> None:
        if self.unserved and self._work:
            _log.warning("A process now serves %s.", ", ".join(self.unserved))

    def _is_starting(self, loop: Loop) -> bool:
        """Return whether the application's startup is still in progress, as in the wait for a migration's lock."""
        requests = loop.engine.requests
        is_waiting = len(requests) > requests.held or frameworks.has_loaded() is False or gunicorn.is_preloading()
        return self.awaits_request and is_waiting and not self.unserved

    def _set_unserved(self, loop: Loop, unserved: list[str]) -> None:
        if unserved != self.unserved:
            self.unserved = unserved
            loop.engine.counters.changed()
