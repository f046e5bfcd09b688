"""Serves reads from this process's copy of the state."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NoReturn

from coord._backends.postgres.engine import PostgresEngine
from coord._client.view import HoldName, LockFacts, timeout_error
from coord._features.calls.caller import Feature
from coord._features.calls.local_view import LocalView
from coord._member import queries
from coord.errors import CoordError, Unsupported

UNSUPPORTED: dict[Feature, str] = {
    "cluster": "`cluster` is not supported on PostgreSQL, because the group has no members. Nothing was done.",
    "registers": (
        "Registers and decisions are not supported on PostgreSQL. Nothing was done. Use config.compare_and_set or "
        "config.setdefault instead."
    ),
    "transactions": (
        "Transactions with participants are not supported on PostgreSQL. Nothing was done. To change only the config "
        "map, use config.transaction()."
    ),
}


def _refusal(feature: Feature) -> Callable[..., NoReturn]:
    def refuse(*arguments: Any, **keywords: Any) -> NoReturn:
        raise Unsupported(UNSUPPORTED[feature])

    return refuse


class PostgresView(LocalView):
    """Implements `GroupView`. An uncontended lock sends no notification, so reads of locks first catch up."""

    history = transfer = change = _refusal("cluster")
    stem = transaction = transactions = await_decision = _refusal("transactions")
    operate = _refusal("registers")

    @property
    def copy(self) -> PostgresEngine:
        engine = self._loop.engine
        assert isinstance(engine, PostgresEngine)
        return engine

    def local_member(self) -> None:
        """Return None, because a group in PostgreSQL has no members."""

    def leader(self) -> str | None:
        return "postgresql" if self.copy.can_send else None

    def lock(self, name: str, timeout: float | None = None) -> LockFacts:
        return super().lock(name, self._catch_up(timeout))

    def lock_names(self, prefix: str) -> list[str]:
        self._catch_up(None)
        return super().lock_names(prefix)

    def locks(self, names: Sequence[str], timeout: float | None = None) -> list[tuple[str, LockFacts]]:
        return super().locks(names, self._catch_up(timeout))

    def sessions(self, timeout: float) -> list[queries.SessionRow]:
        return super().sessions(self._catch_up(timeout))

    def is_held(self, hold: HoldName, linearizable: bool, timeout: float | None) -> bool:
        return super().is_held(hold, True, timeout)

    def _catch_up(self, timeout: float | None) -> float:
        """Wait until the copy is up to date, and return the remaining timeout."""
        deadline = self._caller.deadline(self._loop, timeout)
        self._confirm(timeout)
        return max(0.0, deadline - self._loop.clock())

    def no_answer(self, unsent: bool, seconds: float) -> CoordError:
        return timeout_error(unsent, seconds, self.copy.problem or "PostgreSQL has not responded", None)
