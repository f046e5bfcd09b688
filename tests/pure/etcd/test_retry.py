"""Backoff and bounds of the etcd back end's retry loops."""

import pytest

from coord._backends.etcd.retry import ATTEMPTS_MAX, ConflictRetries, backoff
from coord._platform.clock import clock
from coord.errors import Unavailable


@pytest.mark.parametrize(("failures", "limit"), [(1, 1), (2, 2), (3, 4), (4, 5), (10**6, 5)])
def test_backoff_doubles_up_to_its_limit_with_jitter(failures, limit):
    delays = {backoff(failures, 1.0, 5.0) for _ in range(20)}
    assert len(delays) > 1 and limit / 2 <= min(delays) and max(delays) <= limit


def test_only_the_first_retry_is_immediate_and_attempts_are_bounded():
    delays = []
    retries = ConflictRetries(delays.append, "write 'k'")
    for _ in range(ATTEMPTS_MAX - 1):
        retries.failed()
    with pytest.raises(Unavailable, match="Could not write 'k'"):
        retries.failed()
    assert delays[0] == 0 and 0 < delays[1] < delays[-1]


def test_retries_end_at_the_deadline():
    with pytest.raises(Unavailable):
        ConflictRetries(pytest.fail, "read", clock()).failed()
