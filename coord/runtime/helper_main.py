"""The process that runs a member for its host's process: `mode="process"`. Not a command for people; see
`coord.runtime.helper`.

It takes orders on stdin, and reports on stdout. It ends when it is told to, when its member ends, or when the process
that started it ends. It ignores SIGINT, SIGTERM and SIGHUP: they may be sent to the whole process group, and the
process that started it decides what to do.
"""

from __future__ import annotations

import logging
import os
import select
import signal
import sys
import threading
from typing import BinaryIO

from coord.errors import CoordError
from coord.runtime.helper import (
    ENDED,
    FAILED,
    LOADED,
    LOG,
    READY,
    REPORT,
    REPORTED,
    STOP,
    describe,
    from_row,
    receive,
    report,
    send,
)
from coord.runtime.host import HostMember
from coord.system.processes import Process, open_process

#: Seconds for stopping the member, if the process that started this one cannot say how many.
_STOP_SECONDS = 5.0


class _Speaker(logging.Handler):
    """Hands log records to the process that started this one, for its handlers."""

    def __init__(self, stream: BinaryIO) -> None:
        super().__init__()
        self._stream = stream

    def say(self, *message: object) -> None:
        with self.lock:  # type: ignore[union-attr]  # it is made by `createLock`
            try:
                send(self._stream, *message)
            except (OSError, ValueError):
                return  # the other process is gone, which `_wait` notices

    def emit(self, record: logging.LogRecord) -> None:
        self.say(LOG, record.name, record.levelno, self.format(record))


def main() -> int:
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    # Messages get a copy of stdout for themselves. Anything else that is printed goes to stderr, not between them.
    speaker = _Speaker(os.fdopen(os.dup(1), "wb", buffering=0))
    os.dup2(2, 1)
    logger = logging.getLogger("coord")
    logger.addHandler(speaker)
    logger.setLevel(logging.INFO)
    speaker.say(LOADED)
    following = receive(os.fdopen(0, "rb", buffering=0))
    order = following()
    if order is None or order[0] == STOP:
        return 0
    _, parent, timeout, attach, row = order
    try:
        member = HostMember(attach, from_row(row))
        member.start(timeout)
    except Exception as error:
        speaker.say(FAILED, *describe(error))
        return 1
    speaker.say(READY)
    asleep, wake = os.pipe()
    seconds = [_STOP_SECONDS]

    def outlast() -> None:
        try:
            member.outlast()
        except CoordError as error:
            speaker.say(ENDED, *describe(error))
        os.write(wake, b".")

    def obey() -> None:
        while (order := following()) is not None and order[0] == REPORT:
            speaker.say(REPORTED, *report(member.source))
        if order is not None:
            seconds.append(order[1])
        os.write(wake, b".")

    for work in (outlast, obey):
        threading.Thread(target=work, name=f"coord-{work.__name__}", daemon=True).start()
    _wait(asleep, Process(*parent) if parent else None)
    member.stop(seconds[-1])
    return 0


def _wait(descriptor: int, parent: Process | None) -> None:
    """Wait until there is something to read, or the parent is dead."""
    descriptors = [descriptor]
    if parent is not None:
        # A forked child of the parent may keep our stdin open, so we cannot rely on its end to tell that the parent is
        # dead.
        try:
            descriptors.append(open_process(parent))
        except ProcessLookupError:
            return
        except OSError as error:
            logging.getLogger("coord.host").info("the process that wants this one cannot be watched: %s", error)
    select.select(descriptors, [], [])


if __name__ == "__main__":
    sys.exit(main())
