"""A fixture that checks every change of a lock request's state against `TRANSITIONS`."""

import pytest

from coord._client.lock_request import TRANSITIONS, LockRequest


@pytest.fixture(autouse=True)
def check_request_states(monkeypatch):
    """Fail the test after a forbidden transition. Raising at the assignment would only stop a member's thread."""
    slot = LockRequest.state
    forbidden = set()

    def set_state(request, state):
        previous = getattr(request, "state", state)
        if state != previous and state not in TRANSITIONS[previous]:
            forbidden.add((previous, state))
        slot.__set__(request, state)

    monkeypatch.setattr(LockRequest, "state", property(slot.__get__, set_state))
    yield
    assert not forbidden
