"""The config map methods of an async transaction. They only buffer changes, so they never block."""

from datetime import timedelta

from coord._consensus.machine.values import Value
from coord._extensions.transactions.three_phase import ThreePhaseTransaction
from coord._features.config.config_map import Transaction
from coord._features.locks.hold import Hold


class ConfigChanges:
    """Forwards changes to the synchronous transaction, which buffers them until the commit."""

    def __init__(self, sync: Transaction | ThreePhaseTransaction) -> None:
        self._changes = sync

    def put(self, key: str, value: Value, *, ephemeral: bool = False, ttl: float | timedelta | None = None) -> None:
        """Set `key`, like `ConfigMap.put`."""
        self._changes.put(key, value, ephemeral=ephemeral, ttl=ttl)

    def delete(self, key: str) -> None:
        """Delete `key`, if it exists."""
        self._changes.delete(key)

    def require(self, hold: Hold) -> None:
        """Require that `hold` is still valid at commit time. `hold` is a held lock or a leadership."""
        self._changes.require(hold)

    def require_revision(self, key: str, revision: int) -> None:
        """Require that `key` is at `revision`. Pass `coord.ABSENT` to require that the key does not exist."""
        self._changes.require_revision(key, revision)

    def require_exists(self, key: str) -> None:
        """Require that `key` exists."""
        self._changes.require_exists(key)

    def require_value(self, key: str, value: Value) -> None:
        """Require that the value of `key` equals `value`. See `coord.Transaction.require_value`."""
        self._changes.require_value(key, value)

    def require_empty(self, prefix: str) -> None:
        """Require that no key starts with `prefix`."""
        self._changes.require_empty(prefix)
