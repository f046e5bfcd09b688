"""Reads the response to a watch request from a non-blocking socket, so that a watch needs no thread.

`http.client` can only read with blocking calls, so this module decodes the HTTP response itself.
"""

import math
import re
import socket
import ssl
from collections.abc import Callable, Iterator
from typing import Any

from coord._platform import sigpipe
from coord.errors import Unavailable

#: More than one TLS record, so that no decrypted bytes remain where polling would miss them.
_RECEIVE_BYTES = 64 << 10
#: Maximum number of `recv` calls per `read`, so that a busy watch cannot delay the loop's other work.
_RECEIVES_MAX = 8
_HEAD_BYTES_MAX = 64 << 10
_LINE_BYTES_MAX = 256 << 20

_CHUNKED = re.compile(rb"^transfer-encoding:.*chunked", re.IGNORECASE | re.MULTILINE)
_LENGTH = re.compile(rb"^content-length:[ \t]*(\d+)", re.IGNORECASE | re.MULTILINE)
#: The size of a chunk, after the line break that ends the header or the previous chunk.
_CHUNK_SIZE = re.compile(rb"\r\n([0-9a-fA-F]{1,16})[^\r\n]*\r\n")


class LineDecoder:
    """Splits the body of one HTTP/1.1 response into lines. The bytes may arrive in pieces of any size."""

    def __init__(self) -> None:
        #: Whether the response is complete.
        self.ended = False
        self._input, self._line = bytearray(), bytearray()
        self._has_head = self._chunked = False
        #: Bytes that remain of the current chunk, or of a body that is not chunked.
        self._remaining: float = 0

    def decode(self, data: bytes) -> list[bytearray]:
        """Consume `data`, and return any lines that are now complete.

        Pass empty `data` when the connection has ended. Raises ValueError if the response is malformed or too large.
        """
        self._input += data
        body = self._take_body() if self._has_head or self._take_head() else b""
        self.ended = self.ended or not data
        self._line += body
        if len(self._line) > _LINE_BYTES_MAX:
            raise ValueError(f"a message is larger than {_LINE_BYTES_MAX} bytes")
        lines: list[bytearray] = []
        if b"\n" in body:
            *lines, self._line = self._line.split(b"\n")
        if self.ended:
            lines.append(self._line)  # etcd ends an error message without a line break
        return [line for line in lines if line.strip()]

    def _take_head(self) -> bool:
        head, found, rest = self._input.partition(b"\r\n\r\n")
        if not found:
            self._check_framing()
            return False
        self._has_head, self._chunked = True, bool(_CHUNKED.search(head))
        self._input = bytearray(b"\r\n") + rest if self._chunked else rest
        if not self._chunked:
            length = _LENGTH.search(head)
            self._remaining = int(length[1]) if length else math.inf
        return True

    def _take_body(self) -> bytes:
        body = bytearray()
        while not self.ended:
            if not self._remaining:
                if self._chunked and not self._take_chunk_size():
                    break
                self.ended = not self._remaining
            elif self._input:
                count = int(min(self._remaining, len(self._input)))
                body += self._input[:count]
                del self._input[:count]
                self._remaining -= count
            else:
                break
        return bytes(body)

    def _take_chunk_size(self) -> bool:
        size = _CHUNK_SIZE.match(self._input)
        if size is None:
            if self._input.find(b"\n", 2) >= 0:
                raise ValueError(f"the HTTP response contains a malformed chunk: {bytes(self._input[:40])!r}")
            self._check_framing()
            return False
        self._remaining = int(size[1], 16)
        del self._input[: size.end()]
        return True

    def _check_framing(self) -> None:
        if len(self._input) > _HEAD_BYTES_MAX:
            raise ValueError(f"an HTTP header is larger than {_HEAD_BYTES_MAX} bytes")


class Stream:
    """The stream of responses to a watch request. Only one thread at a time may use it."""

    def __init__(
        self, sock: socket.socket, parse: Callable[[bytearray], dict[str, Any]], close: Callable[[], None]
    ) -> None:
        """Wrap the socket `sock`. `parse` decodes one line, and raises the error that the line reports, if any."""
        sock.setblocking(False)
        self.descriptor, self.close = sock.fileno(), close
        self._sock, self._parse, self._decoder = sock, parse, LineDecoder()

    def read(self) -> Iterator[dict[str, Any]]:
        """Yield the messages that have arrived, without blocking. Raises Unavailable when the stream ends."""
        for _ in range(_RECEIVES_MAX):
            try:
                with sigpipe.blocked():  # TLS may write during a read
                    lines = self._decoder.decode(self._sock.recv(_RECEIVE_BYTES))
            except BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError:
                return
            except (OSError, ValueError) as error:
                raise Unavailable(f"the watch's connection failed: {error}") from error
            yield from map(self._parse, lines)
            if self._decoder.ended:
                raise Unavailable("the watch's connection was closed")
