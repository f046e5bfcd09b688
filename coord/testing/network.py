"""A simulated network that drops, duplicates, corrupts, reorders and delays frames. Links can be cut, clogged or reset.

The network outlives the processes. A frame in flight to a process that dies is delivered to its successor, as with
sockets that reconnect. `coord.transports.memory`, which members with real threads use, drops such frames, and would
therefore hide bugs that this network exposes.
"""

import random
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from coord.testing.random_streams import stream
from coord.testing.timeline import Timeline

#: Maximum number of frames queued on a cut link. The oldest are dropped first.
_HELD_MAX = 40

type Link = tuple[str, str]


@dataclass(slots=True)
class NetworkConditions:
    """The behavior of every link. Times are in seconds, and the other numbers are per-frame probabilities."""

    delay: float = 0.002
    #: A frame takes up to this much longer than `delay`.
    jitter: float = 0.0
    #: Whether a link delivers frames in order, except for late and duplicated frames.
    in_order: bool = True
    loss: float = 0.0
    duplicate: float = 0.0
    #: The probability that one bit is flipped in transit.
    damage: float = 0.0
    #: The probability that a frame is delayed by up to `late_by`, even across a restart of its target.
    late: float = 0.0
    late_by: float = 4.0
    #: Whether frames sent over a cut link are queued until the link is restored, as in a socket, instead of dropped.
    hold: bool = False


class Network:
    """A simulated network that calls `deliver(target, source, frame)` for each frame that arrives. While `calm` is set,
    all faults except cut links are disabled."""

    def __init__(
        self,
        seed: int,
        conditions: NetworkConditions,
        timeline: Timeline,
        deliver: Callable[[str, str, bytes], None],
    ) -> None:
        self.conditions = conditions
        self.calm = False
        self.sent = self.lost = self.duplicated = self.damaged = self.clogs = 0
        #: By machine: the bytes per second that it can send, and also receive. Other machines have no limit.
        self.bandwidth: dict[str, float] = {}
        self.bytes_sent: Counter[Link] = Counter()
        #: By machine: when the frames that are queued at its interface will have been sent, and received.
        self._sending_until: dict[str, float] = {}
        self._receiving_until: dict[str, float] = {}
        self._seed = seed
        self._timeline = timeline
        self._deliver = deliver
        self._rngs: dict[Link, random.Random] = {}
        #: When the last frame of each link arrives, so that no later one arrives before it.
        self._arrivals: dict[Link, float] = {}
        self._cut: set[Link] = set()
        self._clogged: dict[Link, float] = {}
        self._longest_clog = 0.0
        self._held: dict[Link, deque[bytes]] = {}
        #: How often each link was reset. A frame arrives only if this count is the same as when it was sent.
        self._resets: Counter[Link] = Counter()

    def send(self, source: str, target: str, frame: bytes) -> None:
        """Send a frame, subject to the simulated faults.

        Every call draws the same number of random values, so a fault in one frame does not change which faults later
        frames get.
        """
        link = (source, target)
        conditions, timeline = self.conditions, self._timeline
        rng = self._rngs.get(link)
        if rng is None:
            rng = self._rngs[link] = stream(self._seed, "link", source, target)
        chance = rng.random
        loss, duplicate, late, jitter, second, held, damage = [chance() for _ in range(7)]
        self.sent += 1
        if link in self._cut:
            self._hold(link, frame)
            return
        self.bytes_sent[link] += len(frame)
        arrival = self._transmit(link, len(frame)) + conditions.delay * (1 + jitter / 4)
        if not self.calm:
            if loss < conditions.loss:
                self.lost += 1
                return
            arrival += conditions.jitter * jitter
            arrival = max(arrival, self._clogged.get(link, 0.0))
            if conditions.in_order:
                arrival = self._arrivals[link] = max(arrival, self._arrivals.get(link, 0.0))
            if late < conditions.late:
                arrival += conditions.late_by * held
            if damage < conditions.damage:
                self.damaged += 1
                bit = int(held * 8 * len(frame))
                frame = frame[: bit // 8] + bytes([frame[bit // 8] ^ (1 << bit % 8)]) + frame[bit // 8 + 1 :]
        timeline.at(arrival, self._arrive, link, frame, self._resets[link])
        if not self.calm and duplicate < conditions.duplicate:
            self.duplicated += 1
            arrival += (conditions.delay + conditions.jitter) * 5 * second
            timeline.at(arrival, self._arrive, link, frame, self._resets[link])

    def _transmit(self, link: Link, size: int) -> float:
        """Queue `size` bytes at both ends of the link, and return when the slower end has passed them on."""
        now = self._timeline.now
        if not self.bandwidth:
            return now
        ends = [now]
        for machine, busy_until in zip(link, (self._sending_until, self._receiving_until), strict=True):
            if machine in self.bandwidth:
                busy_until[machine] = max(now, busy_until.get(machine, now)) + size / self.bandwidth[machine]
                ends.append(busy_until[machine])
        return max(ends)

    def _arrive(self, link: Link, frame: bytes, resets: int) -> None:
        if resets != self._resets[link]:
            self.lost += 1
        elif link in self._cut:
            self._hold(link, frame)
        else:
            self._deliver(link[1], link[0], frame)

    def _hold(self, link: Link, frame: bytes) -> None:
        if self.conditions.hold:
            self._held.setdefault(link, deque(maxlen=_HELD_MAX)).append(frame)
        else:
            self.lost += 1

    # Cuts, clogs and resets.

    def reset(self, links: Iterable[Link]) -> None:
        """Drop the frames in flight on these links, as a TCP reset does. Frames sent afterwards are delivered."""
        self._resets.update(links)

    def cut(self, links: Iterable[Link]) -> None:
        """Cut these (source, target) links. They deliver nothing, not even frames in flight, until they are
        restored."""
        self._cut.update(links)

    def clog(self, links: Iterable[Link], seconds: float) -> None:
        """Hold the frames sent over these links for `seconds`, then deliver them in a burst."""
        self.clogs += 1
        self._longest_clog = max(self._longest_clog, seconds)
        for link in links:
            self._clogged[link] = self._timeline.now + seconds

    def heal(self) -> None:
        self._clogged.clear()
        self.restore(sorted(self._cut))

    def restore(self, links: Iterable[Link]) -> None:
        """Restore the given links after a cut, and deliver any frames that were queued on them."""
        for link in links:
            self._cut.discard(link)
            for frame in self._held.pop(link, ()):
                self._timeline.after(self.conditions.delay, self._arrive, link, frame, self._resets[link])

    @property
    def slowest(self) -> float:
        """The maximum time that a frame can be in flight, if no bandwidth is limited."""
        conditions = self.conditions
        second = 5 * (conditions.delay + conditions.jitter) if conditions.duplicate else 0.0
        late = conditions.late_by if conditions.late else 0.0
        return 2 * conditions.delay + conditions.jitter + second + late + self._longest_clog

    @property
    def is_intact(self) -> bool:
        return not self._cut and not self._clogged

    def is_connected(self, one: str, other: str) -> bool:
        return (one, other) not in self._cut and (other, one) not in self._cut


def between(some: Sequence[str], others: Sequence[str]) -> list[Link]:
    """Return every link between two sets of members, in both directions."""
    return [pair for one in some for other in others if one != other for pair in ((one, other), (other, one))]
