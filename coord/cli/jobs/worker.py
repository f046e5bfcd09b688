"""`coord worker`: runs an application's background work in a process of its own.

Unlike the library, this command owns its process, so it installs signal handlers and log handlers.
"""

import argparse
import io
import os
import sys
import time
from contextlib import suppress
lazy import asyncio
lazy import logging
lazy import signal
lazy import threading

from coord._backends.control.errors import FAILED, OK, USAGE, CommandError
from coord.cli.flags import seconds
from coord.cli.subparsers import Subparsers
lazy from coord._client.stop_state import StopPhase
lazy from coord._coordinator.coordinator import Coordinator
lazy from coord._features.calls.caller import caller_of
lazy from coord._features.locks.open_work import exempt_enclosing
lazy from coord._features.stopping import procedure
lazy from coord._logs import logs
lazy from coord._platform import forks, green_threads
lazy from coord._platform.clock import clock
lazy from coord._platform.signals import TERMINATION, available, die_of
lazy from coord._process import frameworks
lazy from coord._process.exit_threads import application_threads
lazy from coord._process.stop_limits import FINAL_SECONDS, GRACE_SECONDS, LEAVE_SECONDS
lazy from coord._process.who_serves import Evidence
lazy from coord.aio.bridge import bind_handles, spawn
lazy from coord.cli.jobs import application

_log = logs.Log("coord.host")

#: Seconds between two checks for a signal.
_POLL_SECONDS = 0.2
#: Seconds that Python gets for its exit after the grace period.
_EXIT_SECONDS = 3.0
#: Seconds after which a warning names the threads that delay the exit.
_THREAD_WARNING_SECONDS = 3.0
#: Seconds that leftover threads get even if the work has used up the grace period.
_THREAD_SECONDS_MIN = 1.0
_HANGUP = available("SIGHUP")

_DESCRIPTION = """\
Import an application, and run its background work until SIGTERM, SIGHUP or Ctrl-C. The application's own settings
select the group. Set COORD_SERVE=0 to keep the web server from running the work too. This command ignores that
variable."""

_EPILOG = """\
The worker uses the application's logging configuration. If coord's messages have no handler, they go to stderr from
level INFO, as do other loggers' warnings. To see your own INFO messages, configure logging, for example with
logging.basicConfig(level=logging.INFO).

SIGTERM and Ctrl-C stop the worker gracefully, and a second Ctrl-C kills it. SIGHUP also stops it gracefully, unless
the worker runs under nohup or the application handles that signal. If the process is still busy 3 s after the grace
period, it exits immediately. If the application fails to load, its threads get only 3 s.

exit codes: 0 after a signal, 1 the application or its coordinator failed, 2 the name or a setting is invalid"""


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser(
        "worker",
        help="run an application's schedules, leader functions and shard functions",
        description=_DESCRIPTION,
        epilog=_EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "application",
        nargs="?",
        metavar="MODULE:NAME",
        help="a coordinator, a Flask application, or a function or context manager for one. Optional with manage.py",
    )
    parser.add_argument(
        "--grace",
        type=seconds,
        default=GRACE_SECONDS,
        metavar="DURATION",
        help="how long running work and non-daemon threads may take after the signal, such as 90 or 10m "
        f"(default: {GRACE_SECONDS:g} s)",
    )
    parser.set_defaults(func=worker, keeps_running=True)


def worker(args: argparse.Namespace) -> int:
    if not (name := args.application or args.default_application):
        raise CommandError("No application is named. Pass MODULE:NAME, such as `coord worker shop.jobs:here`.", USAGE)
    frameworks.is_dedicated_worker = True
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    running = _Worker(name, args.grace)
    try:
        running.run()
    finally:
        spawn(running.exit_despite_threads)
    return OK


class _Worker:
    def __init__(self, name: str, grace: float) -> None:
        self._name = name
        self._grace = grace
        #: The end of the grace period. An application that fails to load has run no work, and gets no grace period.
        self._deadline: float | None = None
        self._is_loading = True
        self._has_signal = False
        self._is_exit_blocked = False

    def run(self) -> None:
        self._handle_signals()
        forks.register_at_fork(after_in_child=self._restore_signals)
        # Outside the event loop, where Django would refuse to use the database.
        with application.entered(self._name, application.load(self._name)) as found:
            if green_threads.is_gevent_patched():
                # All greenlets would count as running in the event loop.
                self._supervise(self._prepare(found))
            else:
                asyncio.run(self._run_on_event_loop(found))

    async def _run_on_event_loop(self, found: object) -> None:
        async with application.entered_async(self._name, found) as value:
            here = self._prepare(value)
            # On a thread, so that the grace period holds even if a job blocks the event loop.
            supervisor = spawn(lambda: self._supervise(here))
            while not supervisor.done():
                await asyncio.sleep(_POLL_SECONDS)
            supervisor.result()

    def _prepare(self, found: object) -> Coordinator:
        handle = application.coordinator_in(self._name, found)
        bind_handles(caller_of(handle))
        self._is_loading = False
        self._handle_signals()  # the application may have installed handlers that are meant for its web server
        _log_to_stderr()
        caller = caller_of(handle)
        if not caller.declares_work:
            _log.warning(
                "%s has no schedule, leader function or shard function so far. Name a module that imports all of them.",
                self._name,
            )
        caller.serving.request(Evidence.DEDICATED)
        caller.lifecycle.reopen()
        exempt_enclosing(caller)  # the factory's blocks end only after the stop
        return handle if isinstance(handle, Coordinator) else handle.sync

    def _handle_signals(self) -> None:
        for number in (*TERMINATION, signal.SIGINT):
            signal.signal(number, self._on_signal)
        for number in _HANGUP:
            if signal.getsignal(number) == signal.SIG_DFL:  # nohup ignores it, and an application may reopen its logs
                signal.signal(number, self._on_signal)

    def _restore_signals(self) -> None:
        """Let a job terminate the children that it forks."""
        for number in (*TERMINATION, *_HANGUP, signal.SIGINT):
            if signal.getsignal(number) == self._on_signal:
                signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)

    def _on_signal(self, number: int, frame: object) -> None:
        # A second Ctrl-C kills the process. A supervisor may send SIGTERM both to the process and to its group.
        if self._has_signal and number == signal.SIGINT:
            die_of(number)
        self._has_signal = True
        if self._is_loading or self._is_exit_blocked:
            self._is_exit_blocked = False
            sys.exit(OK)

    def exit_despite_threads(self) -> None:
        """Interrupt Python's wait for leftover threads after the grace period. The exit handlers still run."""
        self._is_loading = False
        threading.main_thread().join()
        if not application_threads():
            return
        left = _THREAD_WARNING_SECONDS if self._deadline is None else max(_THREAD_SECONDS_MIN, self._deadline - clock())
        deadline = clock() + left
        time.sleep(min(left, _THREAD_WARNING_SECONDS))
        # The threads are listed again each time, because a timer may start its successor.
        if names := ", ".join(thread.name for thread in application_threads()):
            _log.warning(
                "These threads delay the exit: %s. They have %.0f s left. Stop them in the factory's teardown.",
                names,
                max(0.0, deadline - clock()),
            )
            logs.flush(_EXIT_SECONDS)
        time.sleep(max(0.0, deadline - clock()))
        if application_threads():
            sys.unraisablehook = lambda interruption: None
            self._is_exit_blocked = bool(_HANGUP)  # on Windows, `kill` runs no handler
            while self._is_exit_blocked:  # the signal may reach another thread, which does not wake the main thread
                os.kill(os.getpid(), signal.SIGTERM)
                time.sleep(_POLL_SECONDS)

    def _supervise(self, here: Coordinator) -> None:
        """Serve until a signal arrives, and then stop. Raises the error with which the coordinator has failed."""
        serving = spawn(lambda: self._serve(here))
        while not self._has_signal and not serving.done():
            time.sleep(_POLL_SECONDS)
        failure = None if self._has_signal else serving.exception()
        _log.info("%s is stopping. Running work has %g s to finish.", here.name, self._grace)
        self._deadline = deadline = clock() + self._grace
        procedure.advance([caller_of(here)], StopPhase.CLOSING, self._grace)
        # Without a majority, closing would use up a long `--grace`.
        here.stop(min(max(FINAL_SECONDS, deadline - clock()), LEAVE_SECONDS))
        spawn(lambda: _exit_after_grace(deadline, OK if failure is None else FAILED))
        if failure is not None:
            raise failure

    def _serve(self, here: Coordinator) -> None:
        caller = caller_of(here)
        if not caller.lifecycle.is_restartable and caller.loop is None:
            here.start()
        if caller.lifecycle.outlast_outage() and not self._has_signal:
            if not caller.serving.explicit:  # a handle from `from_env` has just logged its deployment
                _log.info("%s runs the background work of %s.", here.name, self._name)
            here.wait()


def _exit_after_grace(deadline: float, code: int) -> None:
    """End the process after the grace period, even if the application blocks the event loop or its exit hangs."""
    time.sleep(max(0.0, deadline - clock()) + _EXIT_SECONDS)
    _log.warning("The application is still busy after the grace period. Exiting without waiting for it.")
    logs.flush(_EXIT_SECONDS)
    with suppress(OSError, ValueError):
        sys.stdout.flush()
    os._exit(code)


def _log_to_stderr() -> None:
    """Show coord's messages, and all warnings, unless the application has a handler for them."""
    console = logging.StreamHandler()
    console.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    console.addFilter(lambda record: record.levelno >= logging.WARNING or record.name.startswith("coord."))
    logging.lastResort = console  # unlike a logger's handler, it also yields to handlers that a job adds later
    logger = logging.getLogger("coord")
    if not logger.hasHandlers() and logger.level == logging.NOTSET:
        logger.setLevel(logging.INFO)
    logs.enable_all()  # the application's `dictConfig` disables the loggers that this command has already created
