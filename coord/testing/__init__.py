"""Testing tools: an in-memory group for an application's coordinator, fault injection, and history checkers.

See docs/guides/testing.md. `coord.testing.plugin` has the pytest fixtures. Nothing else in `coord` imports this
package.
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from coord.testing.group import QUICK, Group
    from coord.testing.isolation import in_memory
    from coord.testing.jobs import skip_retry_delays
    from coord.testing.participants import check_participant

__all__ = ["QUICK", "Group", "check_participant", "in_memory", "skip_retry_delays"]


def __getattr__(name: str) -> Any:
    """Import the tools lazily. pytest always loads this package, even if no test needs it."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from coord.testing import group, isolation, jobs, participants

    modules = {"check_participant": participants, "in_memory": isolation, "skip_retry_delays": jobs}
    return getattr(modules.get(name, group), name)
