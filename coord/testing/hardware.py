"""The hardware of simulated members, and the arguments that they are started with."""

from collections.abc import Mapping
from dataclasses import dataclass

from coord._member.seeds import Seeds


@dataclass(slots=True)
class Hardware:
    """The speed of a simulated member's disk and thread. Times are in seconds."""

    #: A sync takes between this time and twice as long. If 0, it is synchronous, as with `fsync="inline"`.
    sync_time: float = 0.0
    #: Writing a snapshot takes up to this long.
    snapshot_time: float = 0.0
    #: The maximum delay before a member handles incoming messages, so that one loop iteration can get several.
    iteration_delay: float = 0.0
    #: The maximum delay with which a member runs its timers.
    timer_delay: float = 0.0
    segment_bytes: int = 4096


@dataclass(slots=True, frozen=True)
class StartArguments:
    """A member's startup arguments. They match those of `coord.Node`, except for `expect`: see `InitialState`."""

    peers: Mapping[str, str]
    expect: int = 0
    join: bool = False
    #: If set, `peers` contains only the member itself.
    seeds: Seeds | None = None


class Clock:
    """A member's local clock, which runs slightly fast or slow. The simulation can make it jump ahead."""

    def __init__(self, rate: float, offset: float) -> None:
        self.rate = rate
        self.offset = offset

    def at(self, now: float) -> float:
        return self.offset + now * self.rate


def address_of(place: str) -> str:
    return f"ipc://{place}"
