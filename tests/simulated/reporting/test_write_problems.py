"""The thresholds of quotas, of failed writes and of intermittent problems."""

import pytest

import coord
import coord.testing
from coord._client.failed_writes import FailedWrites
from coord._features.calls.caller import caller_of
from coord._member.replica import member_of
from coord._reporting.monitor import ProblemLog
from coord._reporting.problem_kinds import Problem, Subject
from coord._reporting.problems import find_problems
from coord._reporting.state_report import work_facts

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(("keys", "states"), [(8, []), (9, ["nearly full"]), (10, ["full"])])
def test_a_quota_is_a_warning_before_it_is_full(keys, states):
    with coord.testing.Group(virtual=True, options=coord.Options(max_keys=10)) as group:
        node = group.leader()
        node.once("job", key="monday")(lambda: None)()  # its records use another quota
        for number in range(keys):
            node.config[str(number)] = 1
        problems = find_problems(work_facts(member_of(caller_of(node).loop)))
    found = [(problem.severity, problem.text.partition(":")[0]) for problem in problems]
    assert found == [("warning", f"The quota max_keys is {state}") for state in states]


@pytest.mark.parametrize(
    ("seconds", "count"),
    [
        ("f..f..f", 3),
        ("ffff", 0),
        ("f.....f", 0),
        ("f..fa.f", 0),
        ("f..f..fa", 0),
        ("f..f..f-.", 0),
        ("f..f..f" + "." * 31, 0),
    ],
)
def test_only_a_lasting_series_of_failed_writes_counts(seconds, count):
    """In each second, a write fails (f), a write is answered (a), the session is invalid (-), or nothing happens."""
    writes = FailedWrites()
    for now in range(len(seconds) + 1):
        past = seconds[:now]
        writes.update(now, past.count("a"), past.count("f"), has_session=not past.endswith("-"))
    assert writes.count == count


def test_an_intermittent_problem_is_logged_once_and_clears_once(caplog):
    log = ProblemLog("a")
    problem = Problem("member down", Subject("member", "c"), "It is down.", "")
    for now in range(600):
        log.update([problem] if now % 20 < 12 else [], now)
    assert caplog.messages == ["a: problem: member down: c: It is down."]
    for now in range(600, 1000):
        log.update([], now)
    assert caplog.messages[1:] == ["a: problem cleared: member down: c."]
