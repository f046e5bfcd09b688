"""Gives a handle from `coord.from_env` a temporary group during a test run, so that tests leave the real group alone.

Each deployment is replaced by a group of one machine, in the directory of `coord._process.suite_run`.
"""

import os
import threading
from contextlib import suppress

from coord._backends.client import ClientBackend
from coord._backends.member_config import MemberConfig
from coord._backends.shared import SharedBackend
from coord._coordinator.coordinator import Coordinator, backend_of, set_backend
from coord._features.calls.caller import caller_of
from coord._lifecycle.lifecycle import GroupChoice
from coord._logs.logs import Log
from coord._process import frameworks, standard_runners, suite_run
from coord._process.who_serves import Evidence
from coord._settings import variables
from coord.metrics.default_registry import Registry, Unset

_log = Log("coord.host")

#: Entries in a deployment's directory. The main process has selected the real group; a process has logged the choice.
_REAL, _LOGGED = "real", "logged"

# At import, because a test may make its directory, or the run may start, before there is a handle.
suite_run.join()
standard_runners.watch()


class TemporaryGroup(GroupChoice):
    """Chooses the group at a handle's first start. Only `start()`, and a test run's start or end, change the choice."""

    def __init__(self, here: Coordinator, deployment: str, registry: Registry | Unset | None, local_dir: str) -> None:
        """deployment: identifies the real group. Handles with the same value share their temporary group.
        local_dir: the real group's data directory, or "" unless that is a group of one machine.
        """
        self._here = here
        self._caller = caller_of(here)
        self._deployment = deployment
        self._registry = registry
        self._local_dir = local_dir
        self._is_real = False
        #: `start()` or a test's own directory has selected the real group, so no test run replaces it.
        self._is_final = False
        self._directory = ""
        #: The real group's backend, from the first start in a temporary group until the next one in the real group.
        self._replaced: ClientBackend | None = None
        #: The backend for the current test run.
        self._temporary: SharedBackend | None = None
        suite_run.follow(self)
        with suppress(OSError):  # a start that needs the directory raises the error
            self._find_directory()  # now, because a test may change its working directory

    def _find_directory(self) -> str:
        """Return the deployment's directory, or "" unless a test run replaces the deployment."""
        if self._directory or self._is_final:
            return self._directory
        if root := suite_run.directory(includes_exit=self._replaced is not None):
            if self._local_dir and suite_run.is_scratch(self._local_dir, root):
                self._is_real = self._is_final = True
            else:
                directory = os.path.join(root, suite_run.digest(os.fsencode(self._deployment)))
                os.makedirs(directory, exist_ok=True)
                self._directory = directory
        return self._directory

    def data_dir(self) -> str:
        if self._is_real:
            return ""
        if self._temporary is None:
            is_started = self._caller.serving.evidence is Evidence.STARTED
            if is_started or variables.is_on("real_group") or not self._find_directory():
                return ""
            if not suite_run.is_main_process() and os.path.exists(os.path.join(self._directory, _REAL)):
                return ""
        return os.path.join(self._directory, "data")

    def apply(self) -> bool:
        data_dir = self.data_dir()
        self._caller.serving.is_temporary = bool(data_dir)
        if data_dir:
            if self._temporary is None:
                self._use_temporary(data_dir)
            return True
        self._use_real()
        self._temporary = None
        if (real := self._replaced) is not None:
            self._replaced = None
            real.forget_lifetime(forked=False)
            self._caller.lifecycle.backend = real
            set_backend(self._here, real)
        return False

    def select_real(self) -> bool:
        is_change = not self._is_real and self._temporary is not None
        self._is_final = True
        self._use_real()
        if is_change:
            _log.warning(
                "%s: start() has selected the real group. The locks, watches and data of this test run's temporary "
                "group are left behind. To use the real group from the beginning, set COORD_REAL_GROUP=1.",
                self._caller.name,
            )
        return is_change

    def _use_real(self) -> None:
        if not self._is_real and self._directory and suite_run.is_main_process():
            self._mark(_REAL)
        self._is_real = True

    def enter_run(self) -> None:
        """Leave the real group, which calls at import have reached before a script started its tests.

        A handle that serves or holds a lock belongs to a program that does real work around the tests, so it stays.
        So does a handle that the program's other threads may use while it calls a test runner.
        """
        if self._directory or self._is_final or variables.is_on("real_group"):
            return
        is_django = frameworks.django_test_state() is not None
        # Django's runner replaces the databases of all threads, so none of them can be doing real work.
        if not is_django and (thread := _other_thread()):
            _log.warning(
                "%s: the tests use the real group, because the thread %r may be using it for real work. To give them "
                "a temporary group, run them in a separate process, as with `python -m unittest` or `pytest`.",
                *(self._caller.name, thread),
            )
            self._is_real = True
            return
        if not self._is_real:
            return
        loop, serving = self._caller.loop_with_engine, self._caller.serving
        serves = serving.evidence is not Evidence.NONE or (self._caller.declares_work and serving.wanted)
        if serves or (loop is not None and loop.local.requests.held):
            return
        # Django's scripts have to load the apps before the tests. Any other program's watches are real work.
        has_state = self._caller.loses_state_at_stop()
        if (not has_state or is_django) and self._find_directory():
            if has_state:
                _log.warning(
                    "%s: Django's test runner has started, so the watches and ephemeral keys in the real group have "
                    "ended. To keep them, call start() before the tests, which then use the real group.",
                    self._caller.name,
                )
            self._disconnect()
            self._is_real = False

    def leave_run(self) -> None:
        if self._temporary is not None and not self._is_real:
            self._disconnect()
        self._directory = ""
        self._temporary = None

    def close_group(self) -> None:
        if self._temporary is not None:
            self._temporary.stop()

    def _disconnect(self) -> None:
        """End the current lifetime. The next use starts another, unless the application had stopped the handle."""
        if not (self._caller.lifecycle.is_stopped or self._caller.serving.test_kit):
            self._here.stop()
            self._caller.lifecycle.reopen()

    def _use_temporary(self, data_dir: str) -> None:
        caller, real = self._caller, self._replaced or backend_of(self._here)
        assert isinstance(real, ClientBackend)
        config = MemberConfig(
            group=caller.group, options=caller.options, data_dir=data_dir, registry=self._registry, logs_work=False
        )
        backend = SharedBackend(self._here, config, mode="thread", healthcheck=None, process=caller.name)
        backend.needs_metrics = False
        set_backend(self._here, backend)
        self._replaced, self._temporary = real, backend
        if self._mark(_LOGGED):
            _log.warning(
                "This test run uses a temporary group instead of the application's real group %r. The group starts "
                "empty, and is deleted when the run ends. To use the real group, call start() first, or set "
                "COORD_REAL_GROUP=1.",
                caller.group,
            )

    def _mark(self, entry: str) -> bool:
        """Create an entry that all processes of the run see. Return whether it is new."""
        try:
            os.mkdir(os.path.join(self._directory, entry))
        except OSError:
            return False
        return True


def _other_thread() -> str:
    """Return the name of one of the application's threads other than the current one, or "" if there is none."""
    names = (thread.name for thread in threading.enumerate() if thread is not threading.current_thread())
    return next((name for name in names if not name.startswith("coord-")), "")
