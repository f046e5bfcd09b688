"""Availability checks: which calls failed and why, the longest gap between writes, and lost sessions or locks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

from real.campaigns.faults.record import read_lines
from real.campaigns.membership.harness import Action

#: Of a member that was removed, or lost its disk: what it is asked has no effect, and it says why.
REFUSALS = ("IdentityError", "ClosedError")


@dataclass(slots=True, frozen=True)
class Failure:
    """A write that raised."""

    #: Where it was asked: name of the member or client.
    where: str
    error: str
    text: str
    began: float
    at: float


@dataclass(slots=True, frozen=True)
class Gap:
    """The longest time without an acknowledged write, and what was done to the group then."""

    seconds: float = 0.0
    began: float = 0.0
    meanwhile: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"{1000 * self.seconds:.0f} ms, during: {'; '.join(self.meanwhile) or 'nothing'}"


def read_failures(paths: Iterable[Path]) -> list[Failure]:
    failures = []
    for path in sorted(paths):
        where = path.name.split("-")[0]
        for line in read_lines(path):
            failures.append(Failure(where, line["error"], line["text"], line["began"], line["at"]))
    return failures


def check_failures(
    failures: Sequence[Failure], actions: Sequence[Action], gone: Iterable[str], elected: Sequence[float] = ()
) -> Counter[str]:
    """Nothing fails but what is unknown because somebody was killed, stopped or removed just then, or another leader
    was `elected`, as on a busy machine; and what is asked of a member that was removed, or is being stopped. How many
    of each there were."""
    left, found = set(gone), Counter[str]()
    for failure in failures:
        if failure.error == "OutcomeUnknown":
            disturbed = bool(during(failure.began, failure.at, actions, disturbing=True))
            disturbed = disturbed or any(failure.began <= at <= failure.at for at in elected)
            assert disturbed, f"unknown, and nothing was done: {failure}"
        else:
            own = [action for action in actions if action.member == failure.where]
            excused = failure.where in left or during(failure.began, failure.at, own)
            assert excused and failure.error in REFUSALS, f"a write failed: {failure}"
        found[failure.error] += 1
    return found


def during(began: float, ended: float, actions: Iterable[Action], *, disturbing: bool = False) -> tuple[str, ...]:
    """What was done to the group in that time."""
    return tuple(
        action.what
        for action in actions
        if action.began < ended and began < action.ended and (action.disturbs or not disturbing)
    )


def longest_gap(times: Iterable[float], actions: Sequence[Action]) -> Gap:
    """`times`: when writes were acknowledged."""
    ordered = sorted(times)
    seconds, began = max(((later - earlier, earlier) for earlier, later in pairwise(ordered)), default=(0.0, 0.0))
    return Gap(seconds, began, during(began, began + seconds, actions))


def check_kept(reports: Iterable[Mapping[str, Any]], holders: Mapping[str, Sequence[Sequence[Any]]], last: int) -> None:
    """Each guest has the session and the lock that it had, and its watch has told everything up to `last`."""
    lost = [report["name"] for report in reports if report["lost"] or not report["held"] or not holders[report["lock"]]]
    assert not lost, f"{len(lost)} lost their locks: {lost[:9]}"
    for report in reports:
        name = report["name"]
        assert report["same session"] and not report["states"].get("EXPIRED"), f"{name} lost its session: {report}"
        assert report["watching"], f"the watch of {name} has ended: {report}"
        assert report["newest"] == last, f"the watch of {name} is at {report['newest']} of {last}"
