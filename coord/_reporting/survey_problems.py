"""The problems that do not show in Raft: cut links between followers, crash loops and wrong clocks."""

from collections.abc import Iterator, Mapping

from coord._reporting.group_facts import RESTART_SECONDS, RESTARTS_MIN, SurveyFacts
from coord._reporting.problem_kinds import Problem, Subject
from coord._reporting.work_problems import duration_text

_CLOCK_SECONDS_MAX = 60
#: A member that has not answered the survey within this many seconds may have a bad link.
_ANSWER_SECONDS = 2.0


def survey_problems(member: str, survey: SurveyFacts) -> Iterator[Problem]:
    """Yield the problems in the survey of `member`."""
    for pair in sorted({tuple(sorted(cut)) for cut in survey["cuts"]}):
        names = " and ".join(pair)
        text = f"The connection between members {names} fails, so they could not elect a new Raft leader together."
        remedy = "Check the network and the firewalls between their machines, in both directions."
        yield Problem("link", Subject("member", names), text, remedy)
    for name, count in sorted(survey["restarts"].items()):
        if count >= RESTARTS_MIN:
            text = f"The application on its machine has restarted {count} times in {duration_text(RESTART_SECONDS)}."
            remedy = "Check why it exits, in its log and in that of its supervisor."
            yield Problem("member unstable", Subject("member", name), text, remedy)
    yield from _of_clocks({member: 0, **survey["clocks"]})


def silent_members(survey: SurveyFacts) -> list[str]:
    """Return the healthy members that have not answered the survey."""
    return sorted(name for name, seconds in survey["unanswered"].items() if seconds > _ANSWER_SECONDS)


def clock_error(offsets: Mapping[str, int]) -> float:
    """Return the seconds by which a member's clock is ahead, or 0 unless it is known to be wrong.

    `offsets` is `SurveyFacts.clocks`. Without a majority, the earlier time counts, so that no job is
    called late by mistake.
    """
    clocks = sorted([0, *offsets.values()])
    error = -clocks[(len(clocks) - 1) // 2]
    return error if abs(error) > _CLOCK_SECONDS_MAX else 0.0


def _of_clocks(offsets: dict[str, int]) -> Iterator[Problem]:
    """Yield a problem for each clock that does not agree with a majority of the known clocks."""
    for name, offset in sorted(offsets.items()):
        others = sorted(other for other in offsets if abs(offset - offsets[other]) > _CLOCK_SECONDS_MAX)
        if 2 * len(others) >= len(offsets):
            ahead = offset - offsets[others[0]]
            text = (
                f"Its machine's clock is {duration_text(abs(ahead))} {'ahead of' if ahead > 0 else 'behind'} that of "
                f"{others[0]}, so schedules can run at the wrong time."
            )
            yield Problem("clock", Subject("member", name), text, "Synchronize the machines' clocks with NTP.")
