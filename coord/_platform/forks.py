"""Fork handling for the nodes and clients of a process.

A forked child inherits all file descriptors but no background threads, so it closes coord's descriptors immediately. A
lock that another thread holds during the fork stays locked forever in the child. Each fork therefore first acquires the
locks that the child needs. This also pauses background threads between loop iterations, when they hold none of the
application's locks.

Python's lock on a module that is being imported is such a lock too, so imports in functions belong in `importing`.
"""

import logging
import os
import sys
import threading
import weakref
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from itertools import repeat
from operator import methodcaller
from typing import Protocol

from coord._platform import gil
from coord._platform.interrupts import Mutex, acquire_into, call_locked
from coord._platform.modules import imported

#: Maximum time in seconds that a fork waits for each lock. The thread that holds the lock may be stuck in disk I/O.
_LOCK_WAIT_SECONDS = 1.0
#: Seconds that a fork waits for an import that loads no further module. That import may be waiting for the fork.
_IMPORT_STALL_SECONDS = 5.0
#: Seconds that `postponed` waits for another thread, which may hang on a disk or be interrupted by a signal handler.
_POSTPONING_SECONDS = 0.25
#: Seconds after which a forked child attaches in the background. A child that exits or calls exec sooner starts
#: nothing, and a server has time to set up its worker: to change the user or close files.
SETTLE_SECONDS = 1.0


class ForkAware(Protocol):
    """An object with resources that a forked child must release."""

    def _release_in_child(self) -> None: ...


class Embedder(Protocol):
    """A program that may run this interpreter, and fork it from C."""

    def is_host(self) -> bool: ...
    def forks_without_hooks(self) -> bool: ...
    def after_fork(self, function: Callable[[], None]) -> None: ...


#: Set by `coord._process`, which knows the servers.
embedder: Embedder | None = None


class WeakOrderedSet[T]:
    """An insertion-ordered set of weak references. Unlike a `WeakSet`, it can be modified while a thread iterates."""

    def __init__(self) -> None:
        self._references: OrderedDict[weakref.ref[T], None] = OrderedDict()
        # A callback in Python could run a signal handler, whose exception would be lost. `dict.pop` has no keywords.
        self._forget = partial(self._references.pop, default=None)

    def add(self, obj: T) -> None:
        self._references[weakref.ref(obj, self._forget)] = None

    def discard(self, obj: T) -> None:
        self._references.pop(weakref.ref(obj), None)

    def clear(self) -> None:
        self._references.clear()

    def all(self) -> list[T]:
        # Without the GIL, copying the keys of a dict is atomic, but iterating over an OrderedDict is not.
        return [obj for reference in list(dict.keys(self._references)) if (obj := reference()) is not None]


#: Objects that were started in this process and not stopped.
_started: WeakOrderedSet[ForkAware] = WeakOrderedSet()
#: The locks that no other thread may hold during a fork, and the locks that each forking thread has acquired.
_guarded: WeakOrderedSet[ForkGuard] = WeakOrderedSet()
_taken: dict[int, list[Mutex]] = {}
_child_hooks: dict[Callable[[], None], None] = {}
_hooks_installed = False
#: The process that registered the objects in `_started`.
_pid = 0
#: This process is a child of `subprocess`, between its fork and its exec.
_execs = False


class ForkGuard:
    """Holds a lock that is replaced with a fresh one in every forked child. Do not cache the `lock` attribute."""

    def __init__(self) -> None:
        # Re-entrant: a signal handler may have interrupted the thread that holds it.
        self.lock = threading.RLock()
        _guarded.add(self)


class _StepGuard(ForkGuard):
    """A guard of `postponed`. Threads take it while they hold other guards, so a fork takes it last."""


_innermost = _StepGuard()


@contextmanager
def postponed() -> Iterator[None]:
    """Keep other threads from forking during a short step, such as opening a file and recording its descriptor."""
    global _innermost
    guard = _innermost
    lock = guard.lock
    taken = lock.acquire(timeout=_POSTPONING_SECONDS)
    try:
        is_forking = bool(_taken)  # that fork has already listed the guards, and would miss a new one
        if not taken and not is_forking and guard is _innermost:
            # An exception from a signal handler can leave the lock held forever, which would delay every later step.
            # If its holder is only slow, that holder keeps the old guard alive, so forks still wait for it.
            _innermost = _StepGuard()
        yield
    finally:
        if taken:
            lock.release()


_imports = ForkGuard()
_guarded.discard(_imports)  # a fork waits longer for it


def importing(*modules: str) -> AbstractContextManager[object]:
    """Keep other threads from forking during an import, which a child could neither finish nor repeat.

    Put only the import in the block, because coord's other imports wait for it.

    modules: the modules that the block imports. Once they are loaded, the block waits for nothing, so it cannot stall a
        background loop.
    """
    # Without the hooks, coord has no threads yet, and a child would not replace the lock.
    if not _hooks_installed or (modules and all(map(imported, modules))):
        return nullcontext()
    return _imports.lock  # a generator would keep the lock if an interrupt skipped its end


def register_at_fork(**hooks: Callable[[], object]) -> None:
    """Call `os.register_at_fork`, if this system can fork."""
    if sys.platform != "win32":
        os.register_at_fork(**hooks)


def register(obj: ForkAware) -> None:
    """Register an object whose resources must be released in every forked child."""
    install_hooks()
    _started.add(obj)


def install_hooks() -> None:
    """Install the fork hooks, which make a fork wait for guarded locks.

    The hooks are installed on first use, so that importing coord has no side effects.
    """
    global _hooks_installed, _pid
    run_missed_hooks()
    _pid = os.getpid()
    if not _hooks_installed:
        # Pre-fork hooks run in reverse order of registration. The hook of `logging` takes a lock that the threads we
        # wait for may need, so it must run after ours, and must therefore be registered first.
        _hooks_installed = True
        register_at_fork(
            before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child
        )
        # gevent's `get_ident` is Python code, so a signal that arrived during the fork can abort the first call.
        register_at_fork(after_in_parent=_after_fork_in_parent)
        if embedder is not None:
            embedder.after_fork(run_missed_hooks)


def after_fork(function: Callable[[], None]) -> None:
    """Call `function` in each forked child, even if uWSGI has forked it without Python's hooks. Idempotent."""
    install_hooks()
    _child_hooks[function] = None


def run_missed_hooks() -> None:
    """Run coord's fork hooks if C code has forked this process without Python's, which uWSGI does by default."""
    if not _hooks_installed or _pid == os.getpid():
        return
    if embedder is None or not embedder.is_host():  # coord has no threads in a master that forks in this way
        _reinitialize_interpreter()
    if _pid != os.getpid():
        _after_fork_in_child()


def _reinitialize_interpreter() -> None:
    """Make the calls that the C API requires around a fork. A new thread could otherwise wait forever for the GIL."""
    with suppress(ImportError, AttributeError):
        from ctypes import pythonapi  # no other thread exists here

        after_fork_in_child = pythonapi.PyOS_AfterFork_Child
        pythonapi.PyOS_BeforeFork()  # the next call aborts unless this one has taken the import lock
        after_fork_in_child()


def unregister(obj: ForkAware) -> None:
    _started.discard(obj)


def is_about_to_exec() -> bool:
    return _execs


def is_multiprocessing_child() -> bool:
    """Return whether `multiprocessing` has started this process. Celery's pool does not use that module."""
    process = imported("multiprocessing.process")
    parent = None if process is None else process.parent_process()
    # Only a fork inherits `parent`. On Windows, the direct parent may be the launcher of a virtual environment.
    return parent is not None and (sys.platform == "win32" or parent.pid == os.getppid())


def _before_fork() -> None:
    if _pid != os.getpid():
        return  # the threads that hold the locks do not exist in this process
    # An import can take seconds, so wait for it before pausing the background threads. Take its lock only afterwards,
    # because a thread may need to import while it holds another guard.
    has_stalled = False
    try:
        has_stalled = not _outlast_imports(partial(call_locked, _imports.lock, bool))
    finally:  # Python forks even if a signal handler raises an exception here
        taken = _taken[threading.get_ident()] = []
        for guard in sorted(_guarded.all(), key=lambda guard: isinstance(guard, _StepGuard)):
            acquire_into(taken, guard.lock, _LOCK_WAIT_SECONDS)
        if not has_stalled:
            _outlast_imports(partial(acquire_into, taken, _imports.lock))


def _outlast_imports(acquire: Callable[[float], bool]) -> bool:
    """Repeat `acquire(seconds)` for as long as an import makes progress. Warn and return False if the import stalls."""
    loaded = None
    while loaded != len(sys.modules):
        loaded = len(sys.modules)
        if acquire(_IMPORT_STALL_SECONDS):
            return True
    logging.getLogger("coord.host").warning(
        "A fork has stopped waiting for an import on another thread, which made no progress for %g s. The child may "
        "hang if it imports the same modules. Fork before coord starts, or outside of import hooks.",
        _IMPORT_STALL_SECONDS,
    )
    return False


def _make_parent_hook() -> Callable[[], object]:
    """Return the equivalent of `for lock in _taken.pop(threading.get_ident(), ()): lock.release()`, made of built-ins.

    If a signal arrives during the fork, its handler runs at the start of the next Python function, before any `try`.
    The handler's exception would skip such a hook, and the background threads would stay paused forever.
    """
    threads = map(methodcaller("get_ident"), repeat(threading))  # gevent may replace the function later
    lock_lists = map(_taken.pop, threads, repeat(()))
    releases = map(partial(map, methodcaller("release")), lock_lists)
    return partial(next, map(list, releases))


_after_fork_in_parent = _make_parent_hook()


def _after_fork_in_child() -> None:
    global _pid, _execs
    _pid = os.getpid()
    # The hook gets no arguments, so inspect its caller to see what forked. There is no caller if C code forked.
    with suppress(ValueError, AttributeError):
        _execs = sys._getframe(1).f_globals.get("__name__") == "subprocess"
    _taken.clear()
    gil.forget_all()
    for guard in (*_guarded.all(), _imports):
        guard.lock = threading.RLock()
    started = _started.all()
    _started.clear()
    errors = []
    for hook in [obj._release_in_child for obj in started] + list(_child_hooks):
        try:
            hook()
        except BaseException as error:
            errors.append(error)  # the other objects must still release their locks
    if errors:
        raise errors[0]
