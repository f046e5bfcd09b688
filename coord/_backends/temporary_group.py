"""Gives a handle from `coord.from_env` a temporary group during a test run, so that tests leave the real group alone.

Each deployment is replaced by a group of one machine, in a directory that the run's main process deletes at its exit.
The path is derived from the authentication key of `multiprocessing`, which is random, and is passed on only to forked
and spawned children. An environment variable would also reach a server that a test starts.
"""

from __future__ import annotations

import atexit
import hashlib
import os
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

from coord._backends.client import ClientBackend
from coord._backends.member_config import MemberConfig
from coord._backends.shared import SharedBackend
from coord._features.calls.caller import caller_of
from coord._features.coordinator import Coordinator, backend_of, set_backend
from coord._logs.logs import Log
from coord._platform import forks
from coord._platform.modules import imported
from coord._process import frameworks
from coord._process.coordinators.lifecycle import GroupChoice
from coord._process.who_serves import Evidence
from coord._settings import variables
from coord.metrics.default_registry import Registry, Unset

_log = Log("coord.host")

#: Entries in a deployment's directory. The main process has selected the real group; a process has logged the choice.
_REAL, _LOGGED = "real", "logged"
#: The directories that each main process has to delete.
_roots: set[tuple[int, str]] = set()
_used: forks.WeakOrderedSet[SharedBackend] = forks.WeakOrderedSet()


class TemporaryGroup(GroupChoice):
    """Chooses the group at a handle's first start. After that, only `start()` changes the choice."""

    def __init__(self, here: Coordinator, deployment: str, registry: Registry | Unset | None, local_dir: str) -> None:
        """deployment: identifies the real group. Handles with the same value share their temporary group.
        local_dir: the real group's data directory, or "" unless that is a group of one machine.
        """
        self._here = here
        self._caller = caller_of(here)
        self._deployment = deployment
        self._registry = registry
        #: A test or a fixture that creates a handle has chosen its deployment. Only pytest shows that one is running.
        self.is_from_application = "PYTEST_CURRENT_TEST" not in os.environ and not _is_made_by_test(local_dir)
        self._is_real = False
        self._directory = ""
        #: The real group's backend, while the temporary group's has replaced it.
        self._replaced: ClientBackend | None = None
        with suppress(OSError):  # a start that needs the directory raises the error
            self._find_directory()  # now, because a test may start its children before it uses the handle

    def _find_directory(self) -> str:
        """Return the deployment's directory, or "" unless this process certainly belongs to a test run."""
        if self._directory:
            return self._directory
        if self.is_from_application and frameworks.is_certain_test_run():
            root, directory = _paths(self._deployment)
            os.makedirs(root, mode=0o700, exist_ok=True)
            os.makedirs(directory, exist_ok=True)
            self._directory = directory
            if _is_main_process() and (os.getpid(), root) not in _roots:
                _roots.add((os.getpid(), root))
                atexit.register(_delete, os.getpid(), root)
        elif imported("multiprocessing.process") and frameworks.is_under_test():
            # Join the application's own handle, which may be in the process that has spawned this one.
            with suppress(OSError):  # there is no temporary directory
                if os.path.isdir(directory := _paths(self._deployment)[1]):
                    self._directory = directory
        return self._directory

    def data_dir(self) -> str:
        if self._is_real:
            return ""
        if self._replaced is None:
            is_started = self._caller.serving.evidence is Evidence.STARTED
            if is_started or variables.is_on("real_group") or not self._find_directory():
                return ""
            if not _is_main_process() and os.path.exists(os.path.join(self._directory, _REAL)):
                return ""
        return os.path.join(self._directory, "data")

    def apply(self) -> bool:
        if data_dir := self.data_dir():
            if self._replaced is None:
                self._use_temporary(data_dir)
            return True
        self.select_real()
        if (real := self._replaced) is not None:
            self._replaced = None
            real.forget_lifetime(forked=False)
            self._caller.lifecycle.backend = real
            set_backend(self._here, real)
        return False

    def select_real(self) -> bool:
        if self._is_real:
            return False
        self._is_real = True
        if self._directory and self.is_from_application and _is_main_process():
            self._mark(_REAL)
        if self._replaced is not None:
            _log.warning(
                "%s: start() has selected the real group. The locks, watches and data of this test run's temporary "
                "group are left behind. To use the real group from the beginning, set COORD_REAL_GROUP=1.",
                self._caller.name,
            )
        return self._replaced is not None

    def _use_temporary(self, data_dir: str) -> None:
        caller, real = self._caller, backend_of(self._here)
        assert isinstance(real, ClientBackend)
        config = MemberConfig(group=caller.group, options=caller.options, data_dir=data_dir, registry=self._registry)
        backend = SharedBackend(self._here, config, mode="thread", healthcheck=None, cache=(), process=caller.name)
        backend.needs_metrics = False
        set_backend(self._here, backend)
        _used.add(backend)
        self._replaced = real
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


def _is_made_by_test(data_dir: str) -> bool:
    """Return whether a test run has placed `data_dir` in a directory of `tempfile`, where no real data is stored."""
    if not (data_dir and frameworks.is_certain_test_run()):
        return False
    with suppress(OSError, ValueError, IndexError):  # there is no temporary directory, or the path is not below it
        root = Path(tempfile.gettempdir()).resolve()
        name = Path(data_dir).resolve().relative_to(root).parts[0]
        # The project itself may be in such a directory.
        return name.startswith(tempfile.gettempprefix()) and not Path.cwd().resolve().is_relative_to(root / name)
    return False


def _paths(deployment: str) -> tuple[str, str]:
    """Return the directories of this test run and of the deployment. They are short, because they contain sockets."""
    with forks.importing("multiprocessing"):
        import multiprocessing

    root = os.path.join(tempfile.gettempdir(), f"coord-tests-{_digest(multiprocessing.current_process().authkey)}")
    return root, os.path.join(root, _digest(os.fsencode(deployment)))


def _digest(value: bytes) -> str:
    return hashlib.sha256(value).hexdigest()[:16]


def _is_main_process() -> bool:
    # A spawned child has its name before it imports the application, but its `parent_process` only afterwards.
    process = imported("multiprocessing.process")
    return process is None or process.current_process().name == "MainProcess"


def _delete(pid: int, root: str) -> None:
    if pid == os.getpid():  # a forked child inherits the exit handlers
        for backend in _used.all():
            backend.stop()
        shutil.rmtree(root, ignore_errors=True)
