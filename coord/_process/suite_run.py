"""The start and the end of a test run, and the directory that its processes share.

The directory's path is derived from the authentication key of `multiprocessing`, which is random, and is passed on only
to forked and spawned children. An environment variable would also reach a server that a test starts.

A program may call a test runner between two phases of real work, so a run can end before its process.
"""

import atexit
import hashlib
import os
import shutil
import sys
import tempfile
import weakref
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, Protocol

from coord._platform import forks
from coord._platform.modules import imported
from coord._process import frameworks

#: Set during a script's run of unittest or doctest. A spawned child that inherits it looks for the run's directory, so
#: the children that the script has started earlier keep the real group. No other program can find that directory.
RUN_VARIABLE = "_COORD_TEST_RUN"
#: The file in the run's directory that has pytest's `--basetemp`, for the children to read.
_BASETEMP = "basetemp"
#: By directory, the process that has to delete it.
_owners: dict[str, int] = {}
#: The run's directory, once this process has found or created it.
_root = ""
#: The names that `_entry` gives to the directories that this process has made with `tempfile` during the run.
_made: set[str] = set()
#: Has an item once the exit handlers are running, if a test run has ended.
_is_exiting: list[None] = []
#: A test may change the working directory later.
_project = Path(os.sep)
with suppress(OSError):
    _project = Path.cwd()


class Follower(Protocol):
    """A handle that changes its group with the test run."""

    def enter_run(self) -> None: ...
    def leave_run(self) -> None: ...
    def close_group(self) -> None: ...


_followers: forks.WeakOrderedSet[Follower] = forks.WeakOrderedSet()


def follow(follower: Follower) -> None:
    """Notify `follower` of the test runs of this process, for as long as it exists."""
    _followers.add(follower)
    # Django has no signal for the start of a test run, but its runner migrates and calls the system checks first.
    if (signals := imported("django.db.models.signals")) is not None:
        signals.pre_migrate.connect(_check_django)
    if (checks := imported("django.core.checks")) is not None:
        checks.register(_check_django)


def _check_django(**arguments: Any) -> list[object]:
    if frameworks.django_test_state() is not None:
        begin()
    return []


def join() -> None:
    """Start to record the directories of a test run that began before coord's import, if there is one."""
    if frameworks.is_test_run() or (not is_main_process() and directory()):
        _watch_tempfile()


def begin() -> None:
    """Record that a test run has started. Blocks while handles leave the real group."""
    _watch_tempfile()
    with suppress(OSError):  # a handle that needs the directory raises the error
        directory()  # now, because a test's child may be the only process that imports the application
        for follower in _followers.all():
            follower.enter_run()


def set_basetemp(path: str) -> None:
    """Record the directory that pytest has emptied for the temporary directories of this run's tests."""
    with suppress(OSError):
        if root := directory():
            Path(root, _BASETEMP).write_bytes(os.fsencode(os.path.realpath(path)))


def end() -> None:
    """Return the handles to the real group, unless this process exists only to run tests. Blocks while they stop."""
    global _root
    if not frameworks.is_test_run():
        for follower in _followers.all():
            follower.leave_run()
        _root = ""
        _made.clear()
        _clean_up()
        atexit.register(_is_exiting.append, None)  # it precedes the exit handlers that the tests have registered


def directory(*, includes_exit: bool = False) -> str:
    """Return the directory of the test run to which this process belongs, or else "". Raises OSError.

    includes_exit: count the exit handlers as part of a run that has ended. A script usually ends with its tests.
    """
    global _root
    root = _find_directory(includes_exit)
    if root and root != _root:
        _root = root
        _publish(_made.copy())
    return root


def _find_directory(includes_exit: bool) -> str:
    if not (frameworks.is_test_run() or (includes_exit and _is_exiting)):
        # Django's runner leaves no sign in a child. Only a test run creates the directory.
        may_join = not is_main_process() and (
            RUN_VARIABLE in os.environ or frameworks.is_under_test() or imported("django")
        )
        with suppress(OSError):  # there is no temporary directory
            if may_join and os.path.isdir(root := _path()):
                return root
        return ""
    _watch_django()
    root = _path()
    if not is_main_process():
        if os.path.isdir(root):
            return root
        root = _path(os.getpid())  # the other children of the parent may be production workers
    os.makedirs(root, mode=0o700, exist_ok=True)
    if root not in _owners:  # a forked child leaves the directory to its parent
        _owners[root] = os.getpid()
        atexit.register(_clean_up)
    return root


@cache
def _watch_tempfile() -> None:
    """Record the directories that `tempfile` makes during test runs. An audit hook cannot be removed again.

    A name does not show when its directory was made, and many file systems do not record that either. Directories with
    fixed names are left out on purpose: an application may create its real data directory when a test imports it.
    """

    def record(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "tempfile.mkdtemp" and (_root or frameworks.is_test_run()):
            with suppress(OSError, ValueError):  # `mkdtemp` raises its own error for an invalid path
                _made.add(entry := _entry(os.path.realpath(arguments[0])))
                _publish({entry})

    sys.addaudithook(record)


def _publish(entries: set[str]) -> None:
    """Show these entries of `_made` to the run's other processes."""
    for entry in entries if _root else ():
        with suppress(OSError):  # it exists, or the run has ended
            os.mkdir(os.path.join(_root, entry))


def _entry(real_path: str | bytes | Path) -> str:
    return f"made-{digest(os.fsencode(real_path))}"


def _watch_django() -> None:
    """Call `end` when Django tears its test environment down. It has no signal for that, but drops its state."""
    if (state := frameworks.django_test_state()) is not None and not hasattr(state, "coord_token"):
        state.coord_token = set()  # any object that supports weak references
        weakref.finalize(state.coord_token, end).atexit = False


def _clean_up() -> None:
    for root, pid in _owners.copy().items():
        if pid == os.getpid():  # a forked child inherits the exit handlers
            for follower in _followers.all():
                follower.close_group()
            shutil.rmtree(root, ignore_errors=True)


def _path(pid: int | None = None) -> str:
    """Return the path of the run's directory. It is short, because the directory contains sockets."""
    with forks.importing("multiprocessing"):
        import multiprocessing

    key = bytes(multiprocessing.current_process().authkey) + str(pid).encode()
    return os.path.join(tempfile.gettempdir(), f"coord-tests-{digest(key)}")


def digest(value: bytes) -> str:
    return hashlib.sha256(value).hexdigest()[:16]


def is_main_process() -> bool:
    # A spawned child has its name before it imports the application, but its `parent_process` only afterwards.
    process = imported("multiprocessing.process")
    return process is None or process.current_process().name == "MainProcess"


def is_scratch(path: str, root: str) -> bool:
    """Return whether `path` is in a directory that `tempfile` or pytest has made, where no real data is stored.

    root: the run's directory.
    """
    place = Path(path).resolve()
    with suppress(OSError):  # pytest has no such option
        if place.is_relative_to(os.fsdecode(Path(root, _BASETEMP).read_bytes())):
            return True
    # The project itself may be in such a directory.
    with suppress(OSError):
        for parent in place, *place.parents:
            if parent.parent.name.startswith("pytest-of-"):
                return not _project.is_relative_to(parent)
            # The default prefix also identifies a directory that was made before coord's import.
            has_prefix = parent.name.startswith(tempfile.gettempprefix())
            if (has_prefix and parent.parent == Path(root).parent.resolve()) or Path(root, _entry(parent)).exists():
                # A test of pytest may change into its own directory, as with Click's `isolated_filesystem`.
                is_in_test = frameworks.is_pytest and "PYTEST_CURRENT_TEST" in os.environ
                return not (_project.is_relative_to(parent) or (Path.cwd().is_relative_to(parent) and not is_in_test))
    return False
