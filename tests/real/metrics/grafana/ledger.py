"""Records a test's operations as the metric values that they must produce."""

import math
from dataclasses import dataclass

#: Prometheus computes with floats, so even an exact value may be off in its last digits.
_ROUNDING = 1e-13


@dataclass(frozen=True)
class Range:
    """The values from `low` to `high`, inclusive. None of them is negative."""

    low: float
    high: float

    def __contains__(self, value: float) -> bool:
        return math.isfinite(value) and self.low * (1 - _ROUNDING) <= value <= self.high * (1 + _ROUNDING)

    def __str__(self) -> str:
        return show(self.low) if self.low == self.high else f"{show(self.low)}..{show(self.high)}"

    def __add__(self, other: Range) -> Range:
        return Range(self.low + other.low, self.high + other.high)

    def __sub__(self, other: Range) -> Range:
        return Range(max(0, self.low - other.high), self.high - other.low)

    def __mul__(self, other: Range) -> Range:
        return Range(self.low * other.low, self.high * other.high)

    def __truediv__(self, other: Range) -> Range:
        return Range(self.low / other.high, self.high / other.low)


def show(value: float) -> str:
    """Format a number, or the minutes and seconds of a timestamp in milliseconds."""
    if value > 1e12:
        return f"{value // 60_000 % 60:02.0f}:{value / 1000 % 60:06.3f}"
    return f"{value:.0f}" if value >= 100 else f"{value:.3g}"


def exactly(value: float) -> Range:
    return Range(value, value)


ZERO, ONE = exactly(0), exactly(1)


@dataclass(frozen=True)
class Entry:
    metric: str
    labels: dict[str, str]
    amount: Range


class Ledger:
    def __init__(self, entries: list[Entry] | None = None) -> None:
        self.entries = entries or []

    def count(self, metric: str, amount: int = 1, **labels: str) -> None:
        self.entries.append(Entry(metric, labels, exactly(amount)))

    def observe(self, metric: str, seconds: Range, **labels: str) -> None:
        """Record one duration of a summary or histogram."""
        self.count(f"{metric}_count", **labels)
        self.entries.append(Entry(f"{metric}_sum", labels, seconds))

    def select(self, metric: str, **labels: str) -> list[Entry]:
        return [one for one in self.entries if one.metric == metric and labels.items() <= one.labels.items()]

    def total(self, metric: str, **labels: str) -> Range:
        return sum((one.amount for one in self.select(metric, **labels)), ZERO)
