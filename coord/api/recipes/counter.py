"""`coordinator.counter(...)`: a number that every process may add to."""

from __future__ import annotations

from typing import Any

from coord.api.caller import Caller, HandleMaker, caller_of
from coord.api.checks import NAME_BYTES_MAX, check_name
from coord.api.config_map import ConfigMap
from coord.errors import ConfigurationError

INTEGER_MIN, INTEGER_MAX = -(1 << 63), (1 << 63) - 1


class Counter:
    """A whole number of 64 bits that every process may add to: no `counter += 1` is lost or counted twice."""

    def __init__(self, coordinator: HandleMaker | Caller, name: str, default: int = 0) -> None:
        """default: its value before anybody has added to it; give the same one everywhere.

        ConfigurationError for a default that is no whole number of 64 bits, or a name that is not 1 to 200 bytes in
        UTF-8. Sends nothing to the group.
        """
        name = check_name(name, "counter", NAME_BYTES_MAX)
        if type(default) is not int or not INTEGER_MIN <= default <= INTEGER_MAX:
            raise ConfigurationError(f"default={default!r}: expected a whole number of 64 bits, with its sign")
        self.name = name
        self.default = default
        self._caller = caller_of(coordinator)
        self._config = ConfigMap(coordinator)
        self._key = f"coord/counter/{name}"

    @property
    def value(self) -> int:
        """Its value, as far as this member knows: it includes everything added through this member, but perhaps not yet
        all that others have added. Never blocks on a member; a client asks one."""
        return self._checked(self._config.get(self._key, self.default))

    def get(self, *, timeout: float | None = None) -> int:
        """Its value, with everything added before this call began; may block, Unavailable without a quorum."""
        return self._checked(self._config.get(self._key, self.default, linearizable=True, timeout=timeout))

    def add(self, n: int = 1, *, timeout: float | None = None) -> int:
        """Add `n`, which may be negative, and return the sum, in one atomic step.

        Unavailable: nothing was added, and the call may be repeated. OutcomeUnknown: `n` was added once or not at all,
        or may still be; the counter does not try again by itself, and if you do, it may count twice. OverflowError: the
        sum would take more than 64 bits, so nothing was added. TypeError if `n` is no int, or if the key holds
        something else.
        """
        if type(n) is not int:
            raise TypeError(f"a counter is added whole numbers to, not {n!r}")
        result: int = self._config.update(
            self._key, lambda value: self._sum(value, n), default=self.default, timeout=timeout
        )
        return result

    def __iadd__(self, n: int) -> Counter:
        self.add(n)
        return self

    def __isub__(self, n: int) -> Counter:
        self.add(-n)
        return self

    def _sum(self, value: Any, n: int) -> int:
        total = self._checked(value) + n
        if not INTEGER_MIN <= total <= INTEGER_MAX:
            raise OverflowError(f"counter {self.name!r} would be {total}, which takes more than 64 bits; nothing added")
        return total

    def _checked(self, value: Any) -> int:
        if type(value) is not int:
            # Without the value itself, which may be a secret.
            raise TypeError(
                f"counter {self.name!r} is no number: somebody has set {self._key!r} to a {type(value).__name__}"
            )
        return value
