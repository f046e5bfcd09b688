"""The intended differences from the previous release. Empty this list when you record a new release.

An entry may turn a crash, a hang or a needless wait into success, keep a promise that the manual already makes, add a
warning about a real fault, or remove a false warning. Any other difference breaks a program, so fix coord instead.
"""

from typing import Any, NamedTuple


class Difference(NamedTuple):
    reason: str
    #: The new value of each field of `Behaviour` that differs from the record.
    fields: dict[str, Any]


_CALLER_CONTINUES = "A stop no longer cancels its own caller because of a generator that the caller has left suspended."
_NO_NEEDLESS_WAIT = Difference(
    "A block whose task was cancelled or has failed gets 2 s instead of the grace period.",
    {"used_grace_period": False},
)

DIFFERENCES: dict[str, Difference] = {
    "async_generator_break": Difference(
        _CALLER_CONTINUES,
        {"exit_code": 0, "output": ["first row", "exiting", "stopped"], "traceback": False},
    ),
    "async_generator_break_and_keep": Difference(
        _CALLER_CONTINUES,
        {"exit_code": 0, "output": ["first row", "exiting", "stopped"], "traceback": False},
    ),
    "async_generator_handed_to_task": Difference(
        _CALLER_CONTINUES,
        {"exit_code": 0, "output": ["first row", "exiting", "the lock is still held"], "traceback": False},
    ),
    "async_generator_consumer_cancelled": _NO_NEEDLESS_WAIT,
    "async_generator_consumer_ctrl_c": _NO_NEEDLESS_WAIT,
    "async_generator_consumer_fails": _NO_NEEDLESS_WAIT,
    "correct_playwright_leader": Difference(
        "Playwright's synchronous API is no longer mistaken for a blocked event loop.",
        {"warnings": []},
    ),
}
