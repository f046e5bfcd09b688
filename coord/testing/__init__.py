"""Tools for tests: a whole group in one process, faults for it, and checkers that judge what it did.

`Group` is for your own tests: see docs/testing.md. For pytest there are the fixtures of `coord.testing.plugin`.
What must not live here: anything that a production process needs. Nothing in `coord` outside this package imports it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from coord.testing.group import QUICK, Group
    from coord.testing.participants import check_participant

__all__ = ["QUICK", "Group", "check_participant"]


def __getattr__(name: str) -> Any:
    """Import `coord.testing.group` on first use: every run of pytest loads this package, even if no test needs it."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from coord.testing import group, participants

    return getattr(participants if name == "check_participant" else group, name)
