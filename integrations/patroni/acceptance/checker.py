"""Finds two primaries in the writes that PostgreSQL servers accepted. Each promotion starts a new timeline."""

from collections import namedtuple

Write = namedtuple("Write", "began ended machine timeline")


def of_second_primaries(writes):
    """Return the writes on another machine's timeline, and those that started after a write on a later timeline."""
    writes = sorted(writes, key=lambda write: write.ended)
    firsts = {write.timeline: write for write in reversed(writes)}
    return [
        write
        for write in writes
        if write.machine != firsts[write.timeline].machine
        or any(first.timeline > write.timeline and first.ended < write.began for first in firsts.values())
    ]
