"""Checks that a watch reported every change in its range exactly once, in order, and without gaps.

The check compares the watch with the log, which must be complete up to the watch's last event.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from coord.testing.history import Change, Watched, identity
from support.checkers.anomalies import (
    WATCH_DUPLICATE,
    WATCH_FOREIGN,
    WATCH_GAP,
    WATCH_REORDER,
    Report,
)

_NO_END = float("inf")


def check_watch(
    changes: Iterable[Change], watched: Watched, *, began_at: int | None = None, until: int | None = None
) -> Report:
    """Check one watch against the log `changes`.

    began_at: the revision of the local copy when the watch started, if known.
    until: a revision after which the watch was idle, so that it must have reported every change up to that revision.
        By default, it must have reported every change before the revision of its last event.
    """
    report = Report(checked=len(watched.events))
    log = _ChangeLog(changes, watched.prefix)
    if _check_events(watched, log, report):
        _check_gaps(watched, log, report, began_at, until)
    return report


def check_resumed(
    changes: Iterable[Change], watches: Sequence[Watched], *, began_at: int | None = None, until: int | None = None
) -> Report:
    """Check a series of watches, where each watch resumes the previous one.

    This checks each watch individually, and also checks for gaps between watches.
    """
    changes = list(changes)
    report = Report()
    reported = 0
    for position, watched in enumerate(watches):
        begins = began_at if position == 0 else None
        part = check_watch(changes, watched, began_at=begins, until=until if position == len(watches) - 1 else None)
        report.anomalies += part.anomalies
        report.checked += part.checked
        if position and watched.from_revision is None:
            report.add(WATCH_GAP, f"{watched} resumes without a revision, so changes after {reported} may be lost")
        elif position and watched.from_revision is not None:
            log = _ChangeLog(changes, watched.prefix)
            lost = [change for change in log.changes if reported < change.revision < watched.from_revision]
            if lost:
                report.add(WATCH_GAP, f"{watched} resumes at {watched.from_revision} and skips {lost[0]}")
        reported = max([reported, *(event.revision for event in watched.events)])
    return report


@dataclass(slots=True)
class _LoggedChange:
    """A change in the log, together with the revision of the next change to the same key."""

    change: Change
    replaced_at: float = _NO_END


class _ChangeLog:
    """The changes to the keys under a prefix, in revision order."""

    def __init__(self, changes: Iterable[Change], prefix: str) -> None:
        self.changes = sorted(
            (change for change in changes if change.key.startswith(prefix)), key=lambda change: change.revision
        )
        self.steps: dict[tuple[int, str], _LoggedChange] = {}
        last: dict[str, _LoggedChange] = {}
        for change in self.changes:
            step = self.steps[change.revision, change.key] = _LoggedChange(change)
            if change.key in last:
                last[change.key].replaced_at = change.revision
            last[change.key] = step


def _check_events(watched: Watched, log: _ChangeLog, report: Report) -> bool:
    """Check that each event is a real change in the watch's range, and that none is duplicated or out of order."""
    reported: set[tuple[int, str]] = set()
    last: Change | None = None
    for event in watched.events:
        name = (event.revision, event.key)
        step = log.steps.get(name)
        if not event.key.startswith(watched.prefix):
            report.add(WATCH_FOREIGN, f"{watched} reported {event}")
        elif step is None:
            report.add(WATCH_FOREIGN, f"{watched} reported {event}, which never happened")
        elif (event.deleted, identity(event.value)) != (step.change.deleted, identity(step.change.value)):
            report.add(WATCH_FOREIGN, f"{watched} reported {event}, but the actual change was {step.change}")
        elif watched.from_revision is not None and event.revision < watched.from_revision:
            report.add(WATCH_FOREIGN, f"{watched} reported {event}, but was set to start at {watched.from_revision}")
        elif name in reported:
            report.add(WATCH_DUPLICATE, f"{watched} reported {event} twice")
        elif last is not None and event.revision < last.revision:
            report.add(WATCH_REORDER, f"{watched} reported {event} after {last}")
        reported.add(name)
        last = event
    return report.ok


def _check_gaps(watched: Watched, log: _ChangeLog, report: Report, began_at: int | None, until: int | None) -> None:
    """Check that the watch reported every change that it had to report.

    A watch may omit a change that was overwritten before the watch started. A conflating watch may also omit a change
    that was overwritten while waiting to be reported.

    Every change, reported or omitted, narrows the range in which the watch can have started to [`least`, `most`). If
    that range is empty, an omitted change is a gap.
    """
    reported = {(event.revision, event.key) for event in watched.events}
    last = max((event.revision for event in watched.events), default=0)
    least, most = 0.0, _NO_END
    omitted: Change | None = None
    first_reported: Change | None = None
    reports_existing = watched.initial and watched.from_revision is None
    if watched.from_revision is not None:
        began_at = watched.from_revision - 1
    for change in log.changes:
        step = log.steps[change.revision, change.key]
        if (change.revision, change.key) in reported:
            bound = _start_upper_bound(step, reports_existing)
            if bound < most:
                most, first_reported = bound, change
        elif change.revision < last or (until is not None and change.revision <= until):
            bound = _start_lower_bound(step, watched, reports_existing, until)
            if bound > least:
                least, omitted = bound, change
    if began_at is not None:
        if began_at >= most:
            report.add(
                WATCH_FOREIGN,
                f"{watched} started at {began_at} and reported {first_reported}, which was already in the past",
            )
        if began_at < least:
            report.add(WATCH_GAP, f"{watched} started at {began_at} and never reported {omitted}")
    elif least >= most or least == _NO_END:
        report.add(WATCH_GAP, f"{watched} reported {first_reported} but not {omitted}")


def _start_upper_bound(step: _LoggedChange, initial: bool) -> float:
    """Return an exclusive upper bound on a watch's start revision, given that the watch reported the change `step`."""
    # A watch first reports the existing keys as puts, so it may have started after this change.
    return step.replaced_at if initial and not step.change.deleted else step.change.revision


def _start_lower_bound(step: _LoggedChange, watched: Watched, initial: bool, until: int | None) -> float:
    """Return a lower bound on a watch's start revision, given that the watch omitted the change `step`."""
    change, replaced_at = step.change, step.replaced_at
    in_time = until is None or change.revision > until or replaced_at <= until
    if watched.conflate and replaced_at != _NO_END and in_time:
        # The change may have been replaced before the reader came to it. Only the last one of a key must be reported.
        return 0
    if initial and not change.deleted:
        return replaced_at
    return change.revision
