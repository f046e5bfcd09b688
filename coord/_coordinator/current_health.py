"""The health checks of a handle whose backend can change, as when a test run replaces its group."""

from collections.abc import Callable
from typing import Any

from coord._client.loop import Loop
from coord._coordinator.backend import Backend
from coord._coordinator.health import Health
from coord._features.calls.caller import Caller


class CurrentHealth(Health):
    """Delegates to the current backend's checks, so that an application can keep this object from before the start."""

    def __init__(self, caller: Caller, backend: Callable[[], Backend]) -> None:
        super().__init__(caller, caller.group)
        self._get_backend = backend
        self._known: tuple[Backend, Health] | None = None

    def _current(self) -> Health:
        backend, known = self._get_backend(), self._known
        if known is None or known[0] is not backend:  # otherwise keep the object, because it caches the report
            known = self._known = backend, backend.health()
        return known[1]

    def why_not_ready(self) -> str:
        return self._current().why_not_ready()

    def _elected(self, election: str) -> str:
        return self._current()._elected(election)

    def _cached_report(self) -> dict[str, Any]:
        return self._current()._cached_report()

    def _why_not_ready(self, loop: Loop) -> str:
        return self._current()._why_not_ready(loop)

    def _why_not_leader(self, loop: Loop) -> str:
        return self._current()._why_not_leader(loop)

    def _make_report(self, loop: Loop) -> dict[str, Any]:
        return self._current()._make_report(loop)
