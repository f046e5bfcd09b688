"""The hardware of simulated members, and the arguments that they are started with."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from coord.member.seeds import Seeds


@dataclass(slots=True)
class Hardware:
    """How fast a simulated member's disk and thread are. Times in seconds."""

    #: A sync takes from this long to twice as long. 0: it is done within the turn, as with `fsync="inline"`.
    sync_time: float = 0.0
    #: Writing a snapshot takes up to this long.
    snapshot_time: float = 0.0
    #: A member waits up to this long before it handles what has arrived, so that a turn gets several messages at once.
    turn_delay: float = 0.0
    #: A member is up to this late at its own timers.
    timer_delay: float = 0.0
    segment_bytes: int = 4096


@dataclass(slots=True, frozen=True)
class Start:
    """The arguments that a member is started with: those of `coord.Node`, but `expect` is 0 instead of None."""

    peers: Mapping[str, str]
    expect: int = 0
    join: bool = False
    #: With these, `peers` has only the member itself.
    seeds: Seeds | None = None


class Clock:
    """A member's own clock: it runs a little fast or slow, and the simulation can make it jump ahead."""

    def __init__(self, rate: float, offset: float) -> None:
        self.rate = rate
        self.offset = offset

    def at(self, now: float) -> float:
        return self.offset + now * self.rate


def address_of(place: str) -> str:
    return f"ipc://{place}"
