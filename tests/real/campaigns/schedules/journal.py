"""Checks the journal of a schedule's workers against the faults that the driver has recorded in it."""

import math
from collections.abc import Sequence

from real.jobs.schedules.driver import Event

#: The driver's events. A run may be repeated or overlapped only after KILLED, or EXPIRED: a pause beyond the session.
KILLED, EXPIRED, FAULT, RECOVERED = "killed", "expired", "fault", "recovered"
KINDS = "start", "end", KILLED, EXPIRED, FAULT, RECOVERED


def check(events: Sequence[Event]) -> None:
    """Raise AssertionError if a run starts early, overlaps another run, is not completed, or repeats a due time.

    The workers must have been stopped gracefully.
    """
    running: Event | None = None
    #: The start of each due time that must not run again. A worker records a run after the function has ended.
    started: dict[float, Event] = {}
    last: Event | None = None
    for event in events:
        if event.kind == "start":
            assert event.time >= event.due, f"a run started early: {event}"
            assert running is None, f"runs overlapped: {running} and {event}"
            assert event.due not in started, f"a due time ran twice: {started[event.due]} and {event}"
            running = last = started[event.due] = event
        elif event.kind == "end" and running is not None and running.pid == event.pid:
            running = None
        elif event.kind in (KILLED, EXPIRED) and last is not None and last.pid == event.pid:
            started.pop(last.due, None)
            running = None
    assert running is None, f"a run was cut off: {running}"


def missed(events: Sequence[Event], period: float) -> tuple[list[float], list[float]]:
    """Return the due times without a completed run: those during a fault, and the others.

    A fault lasts until the first run after it, and can also affect the due time before it.
    """
    done = {round(event.due / period) for event in events if event.kind == "end"}
    starts = [event.time - period for event in events if event.kind == FAULT]
    ends = [*(event.time for event in events if event.kind == RECOVERED), math.inf]
    gaps = [number * period for number in range(min(done), max(done)) if number not in done]
    explained = [due for due in gaps if any(start <= due <= end for start, end in zip(starts, ends, strict=False))]
    return explained, [due for due in gaps if due not in explained]
