"""Keeps a bug in a member's reports from stopping the member. No lock or write depends on a report."""

from collections.abc import Callable
from functools import wraps

from coord._logs.logs import Log
from coord._logs.warn_once import WarnOnce

_log = Log("coord.host")


def optional[**P, T](function: Callable[P, T]) -> Callable[P, T | None]:
    """Make `function` return None instead of raising, so that its query times out. Logs each type of exception once."""
    warned = WarnOnce()

    @wraps(function)
    def call(*arguments: P.args, **keywords: P.kwargs) -> T | None:
        try:
            return function(*arguments, **keywords)
        except Exception as error:
            if warned.is_first(type(error)):
                _log.exception("A health report failed. Locks and writes continue. Please report this bug.")
            return None

    return call
