"""The time limits of a stop, in seconds. Deployments have tuned their own timeouts to these values."""

import pytest

from coord._process import stop_limits

#: Each expression, with its results for each of `TIMES` as t.
TIMES = (0, 0.5, 5, 19, 60)
TABLE = {
    "grace(waited=t)": (20, 19.5, 15, 2, 2),
    "for_calls(grace_seconds=t)": (0, 0.25, 2.5, 9.5, 30),
    "for_call(lock_delay=t)": (2, 2, 2.5, 9.5, 30),
    "for_closing(timeout=None, elapsed=t, default=CLOSE_SECONDS)": (5, 5, 5, 5, 5),
    "for_closing(timeout=None, elapsed=t, default=LEAVE_SECONDS)": (20, 19.5, 15, 5, 5),
    "for_closing(timeout=10, elapsed=t, default=CLOSE_SECONDS)": (10, 9.5, 5, 1, 1),
    "for_closing(timeout=t, elapsed=t, default=CLOSE_SECONDS)": (0, 0.5, 1, 1, 1),
    "for_closing_worker(grace_left=t)": (1, 1, 5, 19, 20),
    "for_aborted_start(timeout=t)": (0.5, 0.5, 5, 19, 60),
    "for_handover(timeout=t)": (0, 0.15, 1.5, 5.7, 18),
    "kept_for_member(timeout=t, is_elastic=False)": (0, 0.1, 1, 3.8, 12),
    "kept_for_member(timeout=t, is_elastic=True)": (0, 0.25, 2.5, 9.5, 10),
    "for_lingering(timeout=t)": (0, 0.05, 0.5, 1, 1),
    "for_clients(timeout=t)": (0, 0.25, 2, 2, 2),
    "for_demotion(timeout=t)": (0, 0.3, 3, 11.4, 36),
    "kept_for_final_step(timeout=t)": (0, 0.1, 1, 1, 1),
    "for_snapshot(timeout=t)": (0, 0.25, 0.25, 0.25, 0.25),
}
FIXED = {
    "for_closing_at_exit(has_elastic_member=False)": 5,
    "for_closing_at_exit(has_elastic_member=True)": 2.5,
    "for_aborted_start(timeout=None)": 20,
    "DAEMON_SECONDS": 2,
    "WITHDRAW_SECONDS": 2,
    "IDLE_CLIENT_SECONDS": 0.1,
    "FAILED_START_SECONDS": 5,
    "DUPLICATE_SECONDS": 1,
    "EXECUTOR_SECONDS": 3,
    "CHILDREN_SECONDS": 30,
}


@pytest.mark.parametrize("expression", TABLE)
def test_a_limit_that_depends_on_a_time(expression):
    assert [eval(expression, {**vars(stop_limits), "t": t}) for t in TIMES] == pytest.approx(TABLE[expression])


def test_the_fixed_limits():
    assert {expression: eval(expression, {**vars(stop_limits)}) for expression in FIXED} == FIXED
