"""Derives choices from the fuzzer's bytes. Equal bytes give equal choices, and a small change gives a new scenario."""

from __future__ import annotations

import random
from typing import Any

_SIGNED = 1 << 63
#: Boundary values for integer fields of every width.
LIMITS = (0, 1, 2, 255, 256, 1 << 32, 1 << 62, _SIGNED - 2, _SIGNED - 1, _SIGNED, 2 * _SIGNED - 1, -1, -_SIGNED)


class Chooser(random.Random):
    """A random source that reads the fuzzer's bytes. When they run out, it continues with zeros."""

    def __init__(self, data: bytes) -> None:
        super().__init__(0)
        self._data = data
        self._at = 0

    @property
    def left(self) -> int:
        """Bytes not yet used."""
        return len(self._data) - self._at

    def byte(self) -> int:
        at = self._at
        self._at = at + 1
        return self._data[at] if at < len(self._data) else 0

    def bytes(self, most: int) -> bytes:
        """Return up to `most` bytes. The next byte gives the length."""
        length = min(self.byte(), most, max(0, self.left))
        self._at += length
        return self._data[self._at - length : self._at]

    # The primitives on which `random.Random` builds its other methods.

    def random(self) -> float:
        return self.byte() / 256

    def getrandbits(self, count: int, /) -> int:
        """Small numbers and limits cost one byte."""
        number = self.byte()
        if number == 255:
            number = int.from_bytes(self.bytes(8), "little")
        elif 240 <= number < 240 + len(LIMITS):
            number = LIMITS[number - 240]
        return number & ((1 << count) - 1)

    def _randbelow(self, limit: int) -> int:
        number = self.byte()
        return (number if limit <= 256 else number << 8 | self.byte()) % limit

    def value(self, known: tuple[Any, ...], depth: int = 0) -> Any:
        """Return any value that msgpack can encode, mostly one of `known`."""
        kind = self.byte()
        if kind < 128:
            return known[kind % len(known)]
        if kind < 160:
            return kind - 128
        if kind < 192:
            return LIMITS[kind % len(LIMITS)]
        if kind < 200:
            return self.bytes(40).decode("utf-8", "replace")
        if kind < 208:
            return self.bytes(40)
        if kind < 216 and depth < 5:
            return [self.value(known, depth + 1) for _ in range(self.byte() % 8)]
        if kind < 220:
            return self.choice(["k" * 513, "é" * 300, "\0", "", "~", " ", b"v" * 70_000, b"", 0.5, {}, {"a": 1}])
        return self.choice([None, True, False])

    def changed(self, row: list[Any], known: tuple[Any, ...]) -> list[Any]:
        """Return `row` with up to three fields replaced or removed. Nested rows are changed in the same way."""
        row = list(row)
        for _ in range(self.byte() % 4):
            if not row:
                return row
            at = self.byte() % len(row)
            if isinstance(row[at], (list, tuple)) and row[at] and self.byte() % 4:
                row[at] = self.changed(row[at], known)
            elif self.byte() < 250:
                row[at] = self.value(known)
            else:
                del row[at]
        return row
