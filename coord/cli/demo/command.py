"""`coord demo`: runs the demo in a temporary directory, and leaves no process or file behind."""

import argparse
import os
lazy import shutil
lazy import signal
lazy import tempfile
lazy from pathlib import Path

from coord._backends.control.errors import FAILED, OK
from coord.cli.output import BOLD, style
from coord.cli.subparsers import Subparsers
lazy from coord._platform.signals import TERMINATION
lazy from coord.cli.demo.processes import Workers
lazy from coord.cli.demo.story import Story

#: A socket path is limited to 103 bytes on macOS. A directory path of this length leaves room for the sockets in it.
_DIRECTORY_BYTES_MAX = 80

_DESCRIPTION = """\
Start three worker processes that elect a leader, number invoices under a lock, and watch a flag. The demo changes
the flag, kills the leader while it holds the lock, restarts it, and scrapes the metrics. It then verifies that no
number was repeated, that no two holders overlapped, and that all replicas match. It takes about 10 seconds, ignores
all COORD_ variables, and removes its files afterwards."""

_EPILOG = """\
The takeover is fast because the other workers can prove that the leader has exited. After the loss of a machine, they
wait for its session to expire.

The demo also ignores PROMETHEUS_MULTIPROC_DIR. With --keep, the workers' journals keep growing, so do not leave it
running for days.

exit codes: 0 all checks passed, 1 a check failed, or a step took more than 60 s"""


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser(
        "demo",
        help="run three local workers and watch them survive the loss of their leader",
        description=_DESCRIPTION,
        epilog=_EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--keep",
        action="store_true",
        help="print the addresses of the metrics and the status page, keep running until Ctrl-C, then verify again",
    )
    parser.set_defaults(func=demo, keeps_running=True)


def demo(args: argparse.Namespace) -> int:
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, *TERMINATION)}
    # SIGTERM must also stop the workers, so handle it like Ctrl-C.
    for number in TERMINATION:
        signal.signal(number, signal.default_int_handler)
    directory = _make_directory()
    workers = Workers(Path(directory))
    try:
        print(f"{style('coord demo', BOLD)}: three processes, each with its own member, and data in {directory}\n")
        return OK if Story(workers).run(keep=args.keep) else FAILED
    finally:
        # A second Ctrl-C must not interrupt the cleanup, which takes a few seconds at most.
        for number in handlers:
            signal.signal(number, signal.SIG_IGN)
        workers.end()
        shutil.rmtree(directory, ignore_errors=True)
        for number, handler in handlers.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)


def _make_directory() -> str:
    """Create a temporary directory whose path is short enough for Unix sockets."""
    directory = tempfile.mkdtemp(prefix="coord-demo-")
    if len(os.fsencode(directory)) <= _DIRECTORY_BYTES_MAX or not os.path.isdir("/tmp"):
        return directory
    os.rmdir(directory)
    return tempfile.mkdtemp(prefix="coord-demo-", dir="/tmp")
