"""Availability checks: which calls failed and why, the longest gap between writes, and lost sessions or locks."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

from real.campaigns.faults.record import read_lines
from real.campaigns.membership.harness import Action

#: The errors of a member that was removed or lost its disk. The call has had no effect.
REFUSALS = ("IdentityError", "ClosedError")


@dataclass(slots=True, frozen=True)
class Failure:
    """A write that raised."""

    #: The name of the member or client that made the call.
    where: str
    error: str
    text: str
    began: float
    at: float


@dataclass(slots=True, frozen=True)
class Gap:
    """The longest time without an acknowledged write, and the actions during that time."""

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
    """Check that every failed write has a cause, and count the failures by error.

    An unknown outcome must overlap a kill, pause or removal, or an election in `elected`, as happens on a busy machine.
    Only a member that was removed or is being stopped may reject a write.
    """
    left, found = set(gone), Counter[str]()
    for failure in failures:
        if failure.error == "OutcomeUnknown":
            disturbed = bool(during(failure.began, failure.at, actions, disturbing=True))
            disturbed = disturbed or any(failure.began <= at <= failure.at for at in elected)
            assert disturbed, f"unknown outcome without a disruption: {failure}"
        else:
            own = [action for action in actions if action.member == failure.where]
            excused = failure.where in left or during(failure.began, failure.at, own)
            assert excused and failure.error in REFUSALS, f"a write failed: {failure}"
        found[failure.error] += 1
    return found


def during(began: float, ended: float, actions: Iterable[Action], *, disturbing: bool = False) -> tuple[str, ...]:
    """Return the descriptions of the actions that overlap this period."""
    return tuple(
        action.what
        for action in actions
        if action.began < ended and began < action.ended and (action.disturbs or not disturbing)
    )


def longest_gap(times: Iterable[float], actions: Sequence[Action]) -> Gap:
    """Return the longest gap between the acknowledgement times in `times`."""
    ordered = sorted(times)
    seconds, began = max(((later - earlier, earlier) for earlier, later in pairwise(ordered)), default=(0.0, 0.0))
    return Gap(seconds, began, during(began, began + seconds, actions))


def check_kept(reports: Iterable[Mapping[str, Any]], holders: Mapping[str, Sequence[Sequence[Any]]], last: int) -> None:
    """Check that each client kept its session and its lock, and that its watch has reached `last`."""
    lost = [report["name"] for report in reports if report["lost"] or not report["held"] or not holders[report["lock"]]]
    assert not lost, f"{len(lost)} clients lost their locks: {lost[:9]}"
    for report in reports:
        name = report["name"]
        assert report["same session"] and not report["states"].get("EXPIRED"), f"{name} lost its session: {report}"
        assert report["watching"], f"the watch of {name} has ended: {report}"
        assert report["newest"] == last, f"the watch of {name} is at {report['newest']} of {last}"
