"""Support for uWSGI, whose master forks its workers from C, by default without the GIL or Python's fork hooks.

A worker that is forked while another thread holds the GIL hangs forever. Such a master must therefore have no threads.
"""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from types import TracebackType
from typing import Any

from coord._logs.logs import Log
from coord._logs.warn_once import WarnOnce
from coord._platform.clock import clock
from coord._platform.green_threads import is_gevent_patched
from coord._platform.modules import imported
from coord._platform.posix import signal
from coord._platform.signals import die_of
from coord._process import boot_errors, stop_limits
from coord.errors import ConfigurationError

_log = Log("coord.host")
_stop_warning = WarnOnce()
#: One item for each `scoped_start` block in progress.
_scoped: list[None] = []
#: The argument of `at_skipped_exit`, once it has been called.
_exit_step: Callable[[], None] | None = None
_is_in_exit_hook = False


def _api() -> Any:
    """Return the module that uWSGI provides to the processes that it runs, or None."""
    return module if hasattr(module := sys.modules.get("uwsgi"), "worker_id") else None


def is_host() -> bool:
    """Return whether uWSGI runs this process."""
    return _api() is not None


def is_worker() -> bool:
    return (api := _api()) is not None and bool(api.worker_id())


def is_child_of_master() -> bool:
    """Like `is_worker`, but False for a worker's own children, and without a master."""
    return is_worker() and _api().masterpid() == os.getppid()


def has_loaded() -> bool | None:
    """Return whether this worker has loaded the application, or None if that is unknown.

    The imports in progress cannot reveal this, because uWSGI runs a `--wsgi-file` without importing it.
    """
    with suppress(AttributeError, LookupError):
        if _is_first_process():
            return False
        if is_worker() and (api := _api()).masterpid():  # only a master keeps the list of workers
            return bool(api.workers()[api.worker_id() - 1]["apps"])
    return None


def _is_first_process() -> bool:
    api = _api()
    return api is not None and not (api.worker_id() or api.mule_id() or getattr(api, "i_am_the_spooler", bool)())


def is_master() -> bool:
    """Return whether this is the uWSGI process that loads the application and then forks the workers."""
    return _is_first_process() and bool(_api().masterpid() or _api().numproc > 1)


def handles_requests() -> bool:
    """Return whether this is a worker, or uWSGI's only process, which becomes one after loading the application."""
    return is_worker() or (_is_first_process() and not is_master())


def forks_without_hooks() -> bool:
    """Return whether a thread in this process could make uWSGI's workers hang."""
    return is_master() and not getattr(_api(), "opt", {}).get("py-call-uwsgi-fork-hooks")


def check_thread_support() -> None:
    """Raise ConfigurationError if uWSGI runs no threads, which is the default before 2.0.27."""
    if (api := _api()) is not None and not getattr(api, "has_threads", False):
        raise ConfigurationError(
            "uWSGI runs without thread support, so coord's background thread would stall. Nothing was started. Pass "
            "--enable-threads to uWSGI."
        )


def check_threads() -> None:
    """Raise ConfigurationError if uWSGI's options do not allow a background thread in this process."""
    if _scoped:
        return
    check_thread_support()
    if forks_without_hooks():
        raise ConfigurationError(
            "coord cannot be used while uWSGI's master loads the application, because a worker that is forked beside "
            "a running thread may hang. Nothing was started. Pass --py-call-uwsgi-fork-hooks or --lazy-apps to uWSGI."
        )


@contextmanager
def scoped_start() -> Iterator[None]:
    """Allow a coordinator to start in the master, because its `with` statement will stop it before the fork."""
    _scoped.append(None)
    try:
        yield
    finally:
        _scoped.pop()


@contextmanager
def starting_threads() -> Iterator[None]:
    """Call `check_threads`, and run the block like `blocking_sighup`."""
    check_threads()
    with blocking_sighup():
        yield


@contextmanager
def blocking_sighup() -> Iterator[None]:
    """In a worker, keep SIGHUP from the block's new threads, and from those that they start. Safe in a fork hook.

    uWSGI's handler calls `exit` on the thread that receives the signal. The running work finishes only if that is the
    main thread. Linux picks another thread if the main thread has a pending signal, such as the worker's own SIGTERM.
    """
    if not is_worker() or signal.SIGHUP in signal.pthread_sigmask(signal.SIG_BLOCK, []):
        yield
        return
    try:
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGHUP])


def starting_coordinator() -> AbstractContextManager[None]:
    """Like `blocking_sighup`, for a block that waits. Other greenlets would share its mask, and pass it to children."""
    return nullcontext() if is_gevent_patched() else blocking_sighup()


def _has_graceful_stop() -> bool:
    """Return whether uWSGI may have been given a graceful way to stop, even if that way is not SIGTERM."""
    options = getattr(_api(), "opt", {})
    # An emperor stops its vassals through a pipe, so their options do not show how they stop.
    if not options or "UWSGI_EMPEROR_FD" in os.environ or "master-fifo" in options:
        return True
    # A value is bytes, or a list for a repeated option. The names of uWSGI's graceful handlers start with "grace".
    return any(name.startswith("hook-") and " grace" in str(value) for name, value in options.items())


def check_stop_options() -> None:
    """Warn in the first worker if SIGTERM would cut off running work. Call this only in a process that serves work."""
    if is_worker() and _api().worker_id() == 1 and _stop_warning.is_first() and not _has_graceful_stop():
        _log.warning(
            "uWSGI has no option for a graceful stop, so SIGTERM cuts off the background work of a worker that is "
            'handling a request. Pass --master --hook-master-start "unix_signal:15 gracefully_kill_them_all" to uWSGI.'
        )


def _is_supervised_worker() -> bool:
    """Return whether this is a worker that has a master. Unlike in `is_worker`, a worker's children do not count."""
    return is_worker() and os.getppid() == getattr(_api(), "masterpid", int)()


def begin_exit() -> None:
    """Let an exiting worker survive the duplicate of its stop signal. A later SIGTERM ends it, in case it is stuck.

    If all processes are signalled, a worker gets SIGTERM, and SIGHUP from its master. uWSGI's handlers both call C's
    `exit`, and the second call would end the process in the middle of Python's exit. Python has no earlier hook, so a
    duplicate that arrives before this call still does that, or hangs the worker.

    The effect of a worker's own SIGTERM therefore depends on its state:

    - An idle worker exits, and waits for running work. The master's SIGHUP is ignored during the exit.
    - uWSGI ends a worker that is handling a request immediately, and skips Python's exit, so this function never runs.
    - A worker that is already exiting ignores the signal for `stop_limits.DUPLICATE_SECONDS`.
    """
    if not _is_supervised_worker():
        return
    deadline = clock() + stop_limits.DUPLICATE_SECONDS

    def on_signal(number: int, frame: object) -> None:
        if number == signal.SIGTERM and clock() >= deadline:
            die_of(number)

    with suppress(ValueError):  # with --threads, another thread than the main one may have called `exit`
        signal.signal(signal.SIGHUP, on_signal)
        signal.signal(signal.SIGTERM, on_signal)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])  # the exit may run inside uWSGI's handler


class _ExceptHook:
    """Extends `sys.excepthook`, through which uWSGI prints the error of an application that has failed to load."""

    def __init__(self, own: Callable[..., object]) -> None:
        self._own = own

    def __call__(self, kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
        self._own(kind, error, trace)
        if boot_errors.is_temporary(error) and _is_loading_worker():
            boot_errors.end_worker(error)


def _is_loading_worker() -> bool:
    return _is_supervised_worker() and has_loaded() is False


def guard_boot() -> None:
    """If this worker is loading the application, keep a temporary error from stopping the server. Idempotent."""
    if _is_loading_worker() and not isinstance(sys.excepthook, _ExceptHook):
        sys.excepthook = _ExceptHook(sys.excepthook)


def _skips_python_exit() -> bool:
    """Return whether uWSGI ends this process without Python's exit, so that it only calls `uwsgi.atexit`."""
    if (api := _api()) is None:
        return False
    options = getattr(api, "opt", {})
    if options.keys() & {"gevent", "async"} and getattr(api, "cores", 0) > 1:
        return True
    # A flag is True on the command line, bytes in a file, and a list if it is repeated.
    flag = options.get("skip-atexit-teardown", False)
    flag = flag[-1] if isinstance(flag, list) else flag
    return flag.lower() not in (b"false", b"off", b"no", b"0") if isinstance(flag, bytes) else bool(flag)


class _ExitHook:
    """Extends the application's `uwsgi.atexit`. Its function runs first, as it does before Python's exit."""

    def __init__(self, own: Callable[[], object] | None) -> None:
        self._own = own

    def __call__(self) -> None:
        global _is_in_exit_hook
        # With gevent, the greenlet of the last request calls the hook too, before or during the main greenlet's call.
        is_request = (greenlet := imported("greenlet")) is not None and greenlet.getcurrent().parent is not None
        # The application's function may call the hook that it has replaced.
        is_last_call = not (is_request or _is_in_exit_hook)
        _is_in_exit_hook |= is_last_call
        try:
            if self._own is not None:
                self._own()
        finally:
            if is_last_call and _exit_step is not None:
                _exit_step()


def at_skipped_exit(step: Callable[[], None]) -> None:
    """If uWSGI's options make it skip Python's exit, call `step` when this process ends."""
    global _exit_step
    if _skips_python_exit():
        _exit_step = step
        restore_exit_hook()


def restore_exit_hook() -> None:
    """Install the hook of `at_skipped_exit`, unless it is in place. The application may set its function any time."""
    if _exit_step is not None and not isinstance(own := getattr(_api(), "atexit", None), _ExitHook):
        _api().atexit = _ExitHook(own)


def defers_start() -> bool:
    """Return whether a request to start must be left to the workers."""
    return forks_without_hooks() and not _scoped


def after_fork(function: Callable[[], None]) -> None:
    """If this is uWSGI's master, call `function` in each process that it forks, before the application's own hook."""
    if not is_master():
        return
    api = _api()
    # The first import of uwsgidecorators replaces the hooks. Import it now, and restore those of the application.
    own = {name: value for name, value in vars(api).items() if callable(value)}
    with suppress(Exception):  # the module is optional, and refuses to load without --master
        import uwsgidecorators  # noqa: F401
    vars(api).update(own)
    previous = getattr(api, "post_fork_hook", lambda: None)

    def hook() -> None:
        function()
        previous()

    api.post_fork_hook = hook
