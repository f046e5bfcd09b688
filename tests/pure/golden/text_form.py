"""The text form of the golden files, and the comparison of a file with today's encoding."""

from pathlib import Path

HERE = Path(__file__).parent

_LINE_BYTES = 32


def agrees(name: str, now: str, rewrite: bool) -> str:
    """Assert that `now` equals the golden file `name`, and return the file's text."""
    path = HERE / name
    if rewrite:
        path.write_text(now, encoding="utf-8")
    golden = path.read_text(encoding="utf-8")
    assert now == golden, f"{name}: the current encoding differs from the golden file"
    return golden


def to_text(name: str, data: bytes) -> str:
    """Return a file's name, followed by its bytes as lines of hex. A run of zero bytes takes a single line."""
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
