"""Runs a function in the middle of a call, as a signal handler or another thread would."""

import itertools
import sys

from support.work import without_collections


@without_collections()
def at_line(number, act, call, inside):
    """Run `call`, and run `act` before line `number` of the lines that `inside` and its callees execute. Return False
    if they execute fewer lines."""
    lines, depth = itertools.count(), 0

    def trace(frame, event, argument):
        nonlocal depth
        if frame.f_code is inside.__code__:
            depth += (event == "call") - (event == "return")
        if event == "line" and depth and next(lines) == number:
            act()
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(before)
    return next(lines) > number
