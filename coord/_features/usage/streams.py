"""Warns about a lock that stays held because a framework has dropped the generator of a streamed response.

Starlette runs each step of a regular generator on a pool thread, in a new copy of the request's context, and an async
generator in a task of the request. If the client leaves, it closes neither, so the generator's block ends only at a
garbage collection. coord must not release the lock, because other code may still continue the generator.
"""

from contextvars import ContextVar
from enum import Enum, auto
from typing import Any, NamedTuple
from weakref import ref

from coord._features.usage import misuse


class _Phase(Enum):
    WAITING = auto()
    STREAMING = auto()
    COMPLETE = auto()


class _Observed:
    """Stands for the server's `receive` or `send` in every respect except its identity, and routes its calls.

    Applications reach the server's connection through these callables, as in `receive.__self__.transport`. They cannot
    be passed on unchanged, because only their messages show whether a response was cut short.
    """

    __slots__ = ("__weakref__", "__wrapped__", "_observer")

    def __init__(self, original: Any, observer: Any) -> None:
        self.__wrapped__ = original
        self._observer = observer

    def __call__(self, *arguments: Any, **keywords: Any) -> Any:
        return self._observer(*arguments, **keywords)

    def __getattr__(self, name: str) -> Any:
        try:
            return getattr(self.__wrapped__, name)
        except AttributeError:
            # Granian's callables are native. With the attributes of a function, they count as coroutine functions.
            return getattr(self._observer.__func__, name)

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return self.__wrapped__.__class__

    def __copy__(self, memo: object = None) -> _Observed:
        return self

    __deepcopy__ = __copy__

    def __eq__(self, other: object) -> bool:
        return bool(self.__wrapped__ == other)

    def __hash__(self) -> int:
        return hash(self.__wrapped__)


class Response:
    """Follows the ASGI messages of one HTTP request."""

    __slots__ = ("__weakref__", "_has_client", "_phase", "_receive", "_send", "has_blocks")

    def __init__(self, receive: Any, send: Any) -> None:
        self._receive = receive
        self._send = send
        self._phase = _Phase.WAITING
        self._has_client = True
        #: Whether a generator has entered a lock's block on behalf of this request.
        self.has_blocks = False

    @property
    def is_cut_short(self) -> bool:
        return self._phase is _Phase.STREAMING

    def channels(self) -> tuple[Any, Any]:
        """Return the `receive` and the `send` for the application."""
        return _Observed(self._receive, self._on_receive), _Observed(self._send, self._on_send)

    async def _on_receive(self) -> Any:
        message = await self._receive()
        if message.get("type") == "http.disconnect":
            self._has_client = False
        return message

    async def _on_send(self, message: Any) -> None:
        if message.get("type") == "http.response.body":
            if message.get("more_body"):
                self._phase = _Phase.STREAMING
            elif self._has_client:  # Starlette's BaseHTTPMiddleware also ends a stream that the client has left
                self._phase = _Phase.COMPLETE
        await self._send(message)


class _Step:
    """Only contexts refer to this object, so it dies when the step of a generator that created it has returned."""


class Origin(NamedTuple):
    """The request and the step in which a generator has entered a block."""

    response: ref[Response]
    step: ref[_Step]

    def was_dropped_by(self, response: Response) -> bool:
        # A thread that the request has started, and that iterates over a generator itself, keeps its context.
        return self.response() is response and self.step() is None


#: Weak, because a context can outlive its request, and must not keep the connection alive.
current_response: ContextVar[ref[Response] | None] = ContextVar("coord.response", default=None)
_step: ContextVar[_Step | None] = ContextVar("coord.response_step", default=None)


def record_block() -> Origin | None:
    """Record that a generator is entering a block, and return the block's origin. Return None outside a request."""
    if (reference := current_response.get()) is None or (response := reference()) is None:
        return None
    response.has_blocks = True
    _step.set(step := _step.get() or _Step())
    return Origin(reference, ref(step))


def warn_about_dropped(lock: str) -> None:
    misuse.warn(
        "dropped stream",
        "Lock %r is still held by a generator, although its streamed response has ended early. Starlette does not "
        "close a generator when the client leaves, so the lock stays held until a garbage collection. Close "
        'the generator when the response ends, as in "Streamed responses" in docs/guides/asyncio.md.',
        lock,
    )
