"""`coord node`: runs one member until SIGTERM or SIGINT, then transfers leadership and shuts down cleanly.

Unlike the library, this command owns its process, so it installs signal handlers and log handlers.
"""

import argparse
import os
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
lazy import logging
lazy import queue
lazy import signal

from coord._backends.control.errors import FAILED, OK
from coord.cli.output import complain, printable
from coord.cli.subparsers import Subparsers
from coord.errors import CoordError
lazy from coord._backends.control.client import control_address
lazy from coord._backends.member import take_commands_at
lazy from coord._backends.second_group import guard_of
lazy from coord._backends.settings import Settings
lazy from coord._concurrency.threads import SIGNAL_CHECK_SECONDS
lazy from coord._consensus.security.keys import Keys
lazy from coord._entry_points.node import Node
lazy from coord._platform.own_threads import new_thread
lazy from coord._platform.signals import TERMINATION
lazy from coord._process.stop_limits import LEAVE_SECONDS
lazy from coord._settings.setting_warnings import alone_by_accident
lazy from coord.cli.cluster.settings import add_arguments, settings_of
lazy from coord.contrib import systemd
lazy from coord.transports.address import Address

#: Seconds allowed for transferring leadership.
_STOP_SECONDS = 5.0


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser(
        "node",
        help="run a member of a group until SIGTERM or Ctrl-C",
        description="Run one member. Flags override environment variables, which override the --config file. Options "
        "from different sources are not merged, so a single --option flag overrides all options in the file. A member "
        "with --voters leaves its elastic group after SIGTERM, so allow 20 s before SIGKILL. Such a member cannot use "
        "--control, because its control socket must be in the data directory.",
        epilog="Prints one line at startup and one for each role change. Exit codes: 0 after SIGTERM or Ctrl-C, 1 "
        "the member failed, 2 a setting is invalid.",
    )
    add_arguments(parser)
    parser.set_defaults(func=node, keeps_running=True)


def node(args: argparse.Namespace) -> int:
    settings = settings_of(args, os.environ)
    with settings.naming_sources():
        address = control_address(settings.control, settings.data_dir, listen=True)
    member = make(settings, settings.load_keys())
    if guard := guard_of(member):
        guard.module = ""  # the command's own script is unrelated to the data directory
        guard.reads_variables = True
        guard.finders = [partial(alone_by_accident, {})] if settings.is_alone else []
    if settings.voters is None:
        take_commands_at(member, address)
    _log_to_console()
    systemd.notify(member)
    endings: _Endings = queue.SimpleQueue()
    problem = None
    with suppress(KeyboardInterrupt), ExitStack() as stack:
        # Startup can wait for DNS or replay a long log, so a signal must interrupt it.
        _on_signal(_interrupt)
        stack.enter_context(member)
        # SimpleQueue is the only queue whose `put` is safe in a signal handler.
        _on_signal(lambda: endings.put(None))
        _print_startup_line(member, settings, address)
        problem = _wait(member, endings)
        # Commands that run under this member's locks or leaderships must exit before those are released.
        timeout = settings.options.lease + _STOP_SECONDS
        member.stop(timeout if settings.voters is None else max(timeout, LEAVE_SECONDS))
    if problem is not None:
        complain(problem)
        return FAILED
    print(f"{member.name} has stopped", flush=True)
    return OK


def make(settings: Settings, keys: Keys | None) -> Node:
    """Create the member without starting it. Raises ConfigurationError for an invalid setting."""
    with settings.naming_sources():
        return Node(
            settings.name,
            bind=settings.bind,
            advertise=settings.advertise,
            peers=settings.peers,
            data_dir=settings.data_dir,
            group=settings.group,
            options=settings.options,
            keys=keys,
            registry=None,
            metrics=settings.metrics,
            insecure=settings.insecure,
            expect=settings.expect,
            join=settings.join,
            seeds=settings.seeds,
            leave_on_stop=settings.leave_on_stop,
            voters=settings.voters,
            on_majority_lost=settings.on_majority_lost,
        )


#: A queue of shutdown reasons: None for a signal, or the error that stopped the member.
_Endings = queue.SimpleQueue[CoordError | None]


def _on_signal(act: Callable[[], None]) -> None:
    """Call `act` on SIGTERM or SIGINT. A repeated signal kills the process."""

    def handler(number: int, frame: object) -> None:
        signal.signal(number, signal.SIG_DFL)
        act()

    for number in (*TERMINATION, signal.SIGINT):
        signal.signal(number, handler)


def _interrupt() -> None:
    raise KeyboardInterrupt


def _wait(member: Node, endings: _Endings) -> CoordError | None:
    """Wait for a signal or for the member to fail. Returns the error that stopped the member, or None."""

    def report_end() -> None:
        try:
            member.wait()
        except CoordError as error:
            endings.put(error)

    new_thread(report_end, name="coord-end").start()
    while True:
        with suppress(queue.Empty):
            return endings.get(timeout=SIGNAL_CHECK_SECONDS)


def _print_startup_line(member: Node, settings: Settings, control: Address) -> None:
    listens = f"listening on {settings.bind}, " if settings.bind else ""
    if settings.voters is None:
        count = len(member.status().members)
        size = f"{count} member{'s' if count > 1 else ''}"
    else:
        size = f"up to {settings.voters} voters"  # the group may not exist yet
    line = f"{member.name} runs: group {member.group}, {size}, {listens}control socket {control.text}"
    print(printable(line), flush=True)


def _log_to_console() -> None:
    """Log role changes to stdout, and log warnings and errors to stderr."""
    # Otherwise logging would print a traceback for every line once the pipe is broken.
    logging.raiseExceptions = False
    roles = logging.StreamHandler(sys.stdout)
    roles.addFilter(lambda record: record.levelno < logging.WARNING)
    logging.getLogger("coord.raft").addHandler(roles)
    logging.getLogger("coord.raft").setLevel(logging.DEBUG)
    problems = logging.StreamHandler(sys.stderr)
    problems.setLevel(logging.WARNING)
    problems.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
    logging.getLogger("coord").addHandler(problems)
