"""Stores and loads snapshots, one part per request, so that renewals continue. Other threads encode and decode them."""

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial

from coord._backends.postgres.link import DELETE_BYTES, Fetch, Part, RowId, Save
from coord._backends.postgres.state import LogState
from coord._consensus.machine.state_snapshot import CHUNK_BYTES
from coord._member.snapshots import Background
from coord._platform.gil import yield_gil
from coord.errors import CoordError
from coord.options import Options

#: The header starts with the number of other parts, in this many bytes.
_COUNT_BYTES = 4
#: An upload deletes up to this many times its own size, which is more than the largest rows add in the meantime.
_DELETE_FACTOR = 8


def encoder(state: LogState) -> Callable[[], list[Save]]:
    """Capture `state`. Return a function for any thread, which encodes it as the steps that store it."""
    row, header, keep_from, capture = state.last, state.header(), state.keep_from, state.machine.capture()
    return lambda: _steps(row, header, capture.chunks(yield_gil), keep_from)


def _steps(row: RowId, header: bytes, chunks: Iterable[bytes], keep_from: int) -> list[Save]:
    bodies = [b""]
    for chunk in chunks:
        if len(bodies[-1]) >= CHUNK_BYTES:
            bodies.append(b"")
        bodies[-1] += chunk
    numbered = [*enumerate(bodies, 1), (0, len(bodies).to_bytes(_COUNT_BYTES, "big") + header)]
    return [Save(Part(row, number, body), len(bodies), keep_from) for number, body in numbered]


class Upload:
    """A snapshot that this process is storing."""

    def __init__(self, state: LogState, background: Background) -> None:
        self.steps: deque[Save] = deque()
        self._is_encoded = False
        encode = encoder(state)
        background(lambda: partial(self._encoded, encode()))

    def _encoded(self, steps: list[Save]) -> None:
        size = sum(len(step.part.body) for step in steps)
        self.steps = deque(steps + steps[-1:] * (_DELETE_FACTOR * size // DELETE_BYTES))
        self._is_encoded = True

    @property
    def is_done(self) -> bool:
        return self._is_encoded and not self.steps


class Download:
    """Loads the newest snapshot."""

    def __init__(self, options: Options, background: Background) -> None:
        self._options, self._background = options, background
        self._parts: list[Part] = []
        #: The next request, or None once all parts have arrived.
        self.request: Fetch | None = Fetch()
        #: The state, which is empty if there is no snapshot, or the reason why it cannot be loaded.
        self.result: LogState | CoordError | None = None

    def receive(self, part: Part | None) -> None:
        parts = self._parts
        if part is None and not parts:
            self.request, self.result = None, LogState(self._options)
        elif part is None or (parts and part.row != parts[0].row):
            self._parts, self.request = [], Fetch()  # a newer snapshot has replaced this one
        else:
            parts.append(part)
            if part.number < int.from_bytes(parts[0].body[:_COUNT_BYTES], "big"):
                self.request = Fetch(part.row.position, part.number + 1)
            else:
                self.request = None
                self._background(lambda: partial(setattr, self, "result", self._decode()))

    def _decode(self) -> LogState | CoordError:
        (header, *others), state = self._parts, LogState(self._options)
        try:
            state.restore(header.row, header.body[_COUNT_BYTES:], (part.body for part in others), yield_gil)
        except CoordError as error:
            return error
        return state
