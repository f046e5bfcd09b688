"""Decoding the HTTP response to a watch request from pieces of any size."""

import pytest

from coord._backends.etcd import stream
from coord._backends.etcd.stream import LineDecoder

CHUNKED = b"HTTP/1.1 200 OK\r\ntransfer-encoding: Chunked\r\n\r\n"
RESPONSES = {
    "chunks": CHUNKED + b"2\r\non\r\nA;name=x\r\ne\ntwo\r\n\nth\r\n3\r\nree\r\n0\r\n",
    "length": b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 14\r\n\r\none\ntwo\r\nthree",
}


@pytest.mark.parametrize("response", RESPONSES.values(), ids=RESPONSES)
def test_lines_do_not_depend_on_how_the_bytes_arrive(response):
    for size in range(1, len(response) + 1):
        decoder, lines = LineDecoder(), []
        for start in range(0, len(response), size):
            assert not decoder.ended
            lines += decoder.decode(response[start : start + size])
        assert lines == [b"one", b"two\r", b"three"] and decoder.ended


def test_a_line_is_returned_before_its_chunk_is_complete():
    assert LineDecoder().decode(CHUNKED + b"ff\r\none\ntw") == [b"one"]


def test_a_body_without_a_length_ends_with_the_connection():
    decoder = LineDecoder()
    assert decoder.decode(b"HTTP/1.0 200 OK\r\n\r\none\ntwo") == [b"one"] and not decoder.ended
    assert decoder.decode(b"") == [b"two"] and decoder.ended


@pytest.mark.parametrize(
    "response",
    [
        CHUNKED + b"size\r\n",
        CHUNKED + b"1\r\nabc\r\n",
        CHUNKED + b"1" * 200,
        b"x" * 200,
        CHUNKED + b"ff\r\n" + b"x" * 200,
    ],
    ids=["no size", "wrong size", "long size", "long header", "long line"],
)
def test_malformed_and_oversized_responses_are_rejected(response, monkeypatch):
    monkeypatch.setattr(stream, "_HEAD_BYTES_MAX", 100)
    monkeypatch.setattr(stream, "_LINE_BYTES_MAX", 100)
    with pytest.raises(ValueError, match=r"malformed|larger than 100 bytes"):
        LineDecoder().decode(response)
