"""The notice about candidates with different `on_leader` functions."""

from coord._consensus.machine.lock_table import Waiting
from coord._consensus.machine.values import encode_value
from coord._records.leader_function import function_value
from coord._reporting.problems import find_problems
from coord._reporting.state_report import REQUESTS_MAX, LockView, lock_facts


def problems(*values):
    queue = [Waiting("election:leader", 1, 1, "web", False, 0, 0, value, 0, 1) for value in values]
    return find_problems(lock_facts([LockView("election:leader", 1, [], queue)], 0))


def test_a_function_behind_many_candidates_is_found():
    others = [function_value("send_mail")] * 2 * REQUESTS_MAX + [b"", encode_value(None), encode_value("on_leader:x")]
    assert problems(*others) == []
    (notice,) = problems(*others, function_value("collect_payments"))
    assert "'send_mail' and 'collect_payments'" in notice.text
