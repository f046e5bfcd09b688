"""Copies a program's warnings to the file `OBSERVED_WARNINGS`, one on each line. Python imports this module at startup.

It adds no log handler, because the program would then lose the default one. It sees a record when the record is
created, so the result does not depend on whether coord's log thread gets to write the record before the process ends.
"""

import logging
import os
import sys
import warnings

_file = os.open(os.environ["OBSERVED_WARNINGS"], os.O_WRONLY | os.O_APPEND)
_make_record = logging.getLogRecordFactory()
_show_warning = warnings.showwarning


def _write(kind, message):
    os.write(_file, f"{kind}\t{message!a}\n".encode())


def _observe_record(*arguments, **keywords):
    record = _make_record(*arguments, **keywords)
    # Whether Python's teardown closes a suspended generator depends on the version, and coord's log thread has ended.
    is_unwritten = sys.is_finalizing() and record.name.startswith("coord")
    if record.levelno >= logging.WARNING and not is_unwritten:
        _write(f"{record.name} {record.levelname}", record.getMessage())
    return record


def _observe_warning(message, category, *arguments, **keywords):
    _write(category.__name__, str(message))
    _show_warning(message, category, *arguments, **keywords)


logging.setLogRecordFactory(_observe_record)
warnings.showwarning = _observe_warning
