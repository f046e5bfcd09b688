"""Records the calls of a candidate's hooks, and checks their order."""

import threading
from collections.abc import Callable

from coord._features.elections.election import Election
from coord._features.elections.leadership import Leadership


class HookLog:
    """The calls of one candidate's hooks. Its `on_elected` hook continues with `work`."""

    def __init__(self, election: Election) -> None:
        self.work: Callable[[Leadership], object] = lambda leadership: None
        self.lines: list[tuple[str, int]] = []
        self._lock = threading.Lock()
        election.on_elected(self.elected)
        election.on_revoked(self.revoked)

    def elected(self, leadership: Leadership) -> None:
        with self._lock:
            self.lines.append(("elected", leadership._request.token))
        self.work(leadership)

    def revoked(self, leadership: Leadership, reason: str) -> None:
        with self._lock:
            self.lines.append((reason, leadership._request.token))
            assert leadership.stopping.is_set()

    def check(self) -> list[str]:
        """Assert that the calls form pairs with increasing tokens, and return the reasons for the revocations."""
        elected, revoked = self.lines[::2], self.lines[1::2]
        assert all(what == "elected" for what, _ in elected), self.lines
        assert all(what != "elected" for what, _ in revoked), self.lines
        tokens = [token for _, token in elected]
        assert [token for _, token in revoked] == tokens[: len(revoked)], self.lines
        assert tokens == sorted(set(tokens)), self.lines
        return [reason for reason, _ in revoked]
