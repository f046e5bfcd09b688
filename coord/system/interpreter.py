"""How soon threads of coord get the interpreter from one that computes.

Python lets a computing thread keep it for 5 ms at a time, and a write has to wait for it up to ten times. So while
something is under way that somebody waits for, the interval is a tenth of that. Otherwise it stays as it is, since each
change of threads costs those that compute a little. A process that has chosen an interval of its own keeps it.

Long work in Python code, on whatever thread, pauses often by itself: `breathe`.

What must not live here: what is under way.
"""

from __future__ import annotations

import sys
import time

#: Python's default switch interval, in seconds.
_USUAL = 0.005
#: The lowered interval. The odd value identifies it as coord's, even if the application saves it and sets it again
#: later, so an application's own 0.0005 is never reset. It survives Python's truncation to microseconds; 501 does not.
_SHORT = 0.000499
#: Seconds a long piece of work pauses, some thousand times a second: enough for a waiting thread to take over.
_BREATH = 50e-6
#: Seconds of a pause that looks for a computing thread. On a crowded machine that thread needs some milliseconds to get
#: a processor, and only then takes the interpreter.
_PAUSE = 0.005
#: Seconds by which such a pause has to end late, and how many are looked at.
_LATE, _PAUSES = _SHORT * 0.8, 9
#: The share of a processor that a computing thread gets at least, also where several compete for each.
_SHARE = 0.25
#: If more than these hurry, they are in each other's way, and it costs more than it gains.
FEW = 4

#: Those who hurry. Each change is one call, since nobody may wait here: a signal handler may have interrupted another.
_hurrying: set[object] = set()


def hurry(who: object) -> None:
    """`who` waits for something from now on. Harmless to repeat."""
    if who not in _hurrying:
        _hurrying.add(who)
        _settle()


def relax(who: object) -> None:
    """`who` waits no longer, or not for a while. Harmless to repeat."""
    _hurrying.discard(who)
    _settle()


def breathe() -> None:
    """In the middle of long work: let another thread have the interpreter. There is no event to wait for, since a
    thread that wants it cannot say so."""
    time.sleep(_BREATH)


class Rivals:
    """Tells whether other threads of this process keep the interpreter busy."""

    def __init__(self) -> None:
        self._looked_at, self._used = time.perf_counter(), time.process_time()

    def compute(self) -> bool:
        """Whether they have since the last call, and do now. Then the process has used a good part of a processor, and
        most short pauses end late. Either alone says nothing: work in C may need no interpreter, and on a busy machine
        everybody's pauses end late."""
        now, used = time.perf_counter(), time.process_time()
        share = (used - self._used) / max(now - self._looked_at, 1e-9)
        self._looked_at, self._used = now, used
        return share > _SHARE and sum(_lateness() > _LATE for _ in range(_PAUSES)) > _PAUSES / 2


def _lateness() -> float:
    """Seconds by which a pause ended late."""
    began = time.perf_counter()
    time.sleep(_PAUSE)
    return time.perf_counter() - began - _PAUSE


def forget_all() -> None:
    """In a forked child, which has none of those threads."""
    _hurrying.clear()
    _settle()


def _settle() -> None:
    while True:
        wanted = _SHORT if 0 < len(_hurrying) <= FEW else _USUAL
        present = sys.getswitchinterval()
        if present == wanted or present not in (_USUAL, _SHORT):
            return
        # Then look again: another thread may have come or gone in between.
        sys.setswitchinterval(wanted)
