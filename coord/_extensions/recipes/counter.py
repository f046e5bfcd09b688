"""`coordinator.counter(...)`: a shared counter that any process can increment."""

from datetime import timedelta
from typing import Any

from coord._consensus.machine.values import decode_value
from coord._features.calls.caller import Caller, HasCaller, caller_of
from coord._features.config.config_map import ConfigMap
from coord._features.usage.arguments import NAME_BYTES_MAX, check_name
from coord.errors import ConfigurationError

INTEGER_MIN, INTEGER_MAX = -(1 << 63), (1 << 63) - 1


def key_of(name: str) -> str:
    return f"coord/counter/{name}"


def decoded(counter: Counter, encoded: bytes | None) -> int:
    """Return the counter's value, given the encoded value of its key."""
    return counter.default if encoded is None else counter._checked(decode_value(encoded))


class Counter:
    """A shared 64-bit integer with atomic increments. `counter += 1` is never lost or counted twice."""

    def __init__(self, coordinator: HasCaller | Caller, name: str, default: int = 0) -> None:
        """Create a handle without sending a request. `default` is the initial value, and must match in all processes.

        Raises ConfigurationError unless `default` is a signed 64-bit integer and `name` has 1 to 200 bytes in UTF-8.
        """
        name = check_name(name, "counter", NAME_BYTES_MAX)
        if type(default) is not int or not INTEGER_MIN <= default <= INTEGER_MAX:
            raise ConfigurationError(f"default={default!r} is invalid. Pass a signed 64-bit integer.")
        self.name = name
        self.default = default
        self._caller = caller_of(coordinator)
        self._config = ConfigMap(self)
        self._key = key_of(name)

    @property
    def value(self) -> int:
        """The counter's current value. This blocks and fails like `ConfigMap.get`."""
        return self._checked(self._config.get(self._key, self.default))

    def get(self, *, timeout: float | timedelta | None = None, max_age: float | timedelta | None = None) -> int:
        """Return the current value. Unlike `value`, this waits for the whole timeout in an outage.

        max_age: accept a value that is this many seconds old. See `ConfigMap.get`.
        """
        found = self._config.get(
            self._key, self.default, linearizable=max_age is None, timeout=timeout, max_age=max_age
        )
        return self._checked(found)

    def add(self, n: int = 1, *, timeout: float | timedelta | None = None) -> int:
        """Atomically add `n`, which may be negative, and return the sum.

        Raises Unavailable if nothing was added, in which case a retry is safe. Raises OutcomeUnknown if `n` may have
        been added or may still be. The counter does not retry in that case, and your own retry may count twice.

        Raises OverflowError, without adding, if the sum does not fit in 64 bits. Raises TypeError if `n` or the stored
        value is not an int.
        """
        if type(n) is not int:
            raise TypeError(f"a counter can only be incremented by an int, not {n!r}")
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
            raise OverflowError(
                f"Counter {self.name!r} would reach {total}, which does not fit in 64 bits. Nothing was added."
            )
        return total

    def _checked(self, value: Any) -> int:
        if type(value) is not int:
            # The message omits the value, which may be a secret.
            raise TypeError(
                f"counter {self.name!r} is not an integer: its key {self._key!r} was set to a {type(value).__name__}"
            )
        return value
