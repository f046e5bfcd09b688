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


class Interrupt(BaseException):
    """Like KeyboardInterrupt, which would end the test run."""


@without_collections()
def interrupt_at(number, call, modules=("coord.",)):
    """Run `call`, and raise at point `number` among the points in `modules` where Python runs signal handlers: the
    start of a function, and the return of a built-in. Return the exception, or None if there are fewer points."""
    places = itertools.count()
    error = Interrupt(number)

    def profile(frame, event, argument):
        if event == "c_return" and argument.__name__ == "__enter__":
            return  # Python reports this return, but runs no signal handler there
        is_place = event in ("call", "c_return") and frame.f_globals.get("__name__", "").startswith(modules)
        if is_place and next(places) == number:
            raise error  # this also ends the profiling

    sys.setprofile(profile)
    try:
        call()
    except Interrupt:
        pass
    finally:
        sys.setprofile(None)
    return error if next(places) > number else None


def interrupt_everywhere(call, modules=("coord.",)):
    """Interrupt `call` once at each point. Yields each exception, which stays alive as in an error reporter."""
    for number in itertools.count():
        if (error := interrupt_at(number, call, modules)) is None:
            assert number > 0
            return
        yield error
