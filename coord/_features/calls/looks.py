"""What a task reads from the config map, and whether its event loop can afford to do that itself."""

from collections.abc import Callable
from itertools import accumulate
from typing import Any

from coord._client.view import ConfigReader
from coord._consensus.machine.config_store import ConfigStore

#: A longer listing is built on a thread, because it would block the event loop for several milliseconds.
KEYS_MAX = 1000


class Look[T]:
    """A function that calls one method of a reader, and the result of its last call."""

    __slots__ = ("found", "function", "prefix")
    found: T

    def __init__(self, function: Callable[[ConfigReader], T], prefix: str | None = None) -> None:
        """`prefix` is the prefix whose keys `function` lists, if any."""
        self.function, self.prefix = function, prefix

    def __call__(self, reader: ConfigReader) -> None:
        self.found = self.function(reader)


def is_long(look: Look[Any], store: ConfigStore) -> bool:
    """Return whether `look` would list more than `KEYS_MAX` keys of `store`."""
    if look.prefix is None or len(store) <= KEYS_MAX:
        return False
    return any(count > KEYS_MAX for count in accumulate(map(len, store.key_blocks(look.prefix))))
