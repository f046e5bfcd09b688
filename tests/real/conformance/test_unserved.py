"""Other processes see a schedule that a connected process declares, even if it has never been served."""

import pytest

from coord._features.calls.caller import caller_of
from coord._lifecycle import serving
from support.waiting import until

YEARLY = "0 0 1 1 *"


@pytest.mark.new_group
@pytest.mark.not_on("aio", "fork")
def test_a_schedule_that_was_never_served_is_a_problem_of_the_group(here, other, monkeypatch):
    def unserved():
        return {(problem.name, problem.scope) for problem in here.health().problems() if problem.kind == "unserved"}

    monkeypatch.setattr(serving, "UNSERVED_SECONDS", 0.0)
    monkeypatch.setattr(serving, "_CHECK_SECONDS", 0.1)
    caller_of(other).serving.set_argument(False)
    other.schedule("report", YEARLY)(lambda: None)
    other.schedule_set("tenants")(lambda item: None)
    until(lambda: unserved() == {("schedule 'report'", "group"), ("schedule 'tenants'", "group")}, "both problems")
    other.stop()
    until(lambda: not unserved(), "the end of the problems")
