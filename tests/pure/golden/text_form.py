"""The text form of the golden files, and the comparison of a file with today's encoding."""

from __future__ import annotations

from pathlib import Path

HERE = Path(__file__).parent

_LINE_BYTES = 32


def agrees(name: str, now: str, rewrite: bool) -> str:
    """What the golden file says, once it is clear that today's code writes the same."""
    path = HERE / name
    if rewrite:
        path.write_text(now, encoding="utf-8")
    golden = path.read_text(encoding="utf-8")
    assert now == golden, f"{name}: what is written today is not what was written before"
    return golden


def to_text(name: str, data: bytes) -> str:
    """A file's name, then its bytes in lines; a line for as many zero bytes as follow each other."""
    text, zeros = [name], 0
    for start in range(0, len(data), _LINE_BYTES):
        piece = data[start : start + _LINE_BYTES]
        if any(piece):
            text += [f"zero * {zeros}"] * (zeros > 0) + [piece.hex()]
            zeros = 0
        else:
            zeros += len(piece)
    return "\n".join([*text, *[f"zero * {zeros}"] * (zeros > 0)]) + "\n"


def from_text(golden: str) -> tuple[str, bytes]:
    name, *rows = golden.splitlines()
    pieces = [bytes(int(row[7:])) if row.startswith("zero * ") else bytes.fromhex(row) for row in rows]
    return name, b"".join(pieces)
