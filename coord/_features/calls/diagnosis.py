"""Fetches the attached member's problem while a client's calls are stuck, so that errors can name it."""

import json
from typing import cast

from coord._client.loop import Loop
from coord._client.remote.engine import Remote
from coord._client.remote.queries import Query
from coord._consensus.wire.client_messages import OK, QueryResponse
from coord._reporting.member_problems import why_no_commit
from coord.errors import CoordError

_QUERY_SECONDS = 2.0


class Diagnosis:
    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        #: The result of `why_no_commit`, or "".
        self.reason = ""
        self._writes_answered = 0

    def refresh(self) -> None:
        """Query the member if the client makes no progress. This is a periodic task of the loop."""
        remote = cast(Remote, self._loop.engine)
        has_progressed = remote.counters.proposals_answered != self._writes_answered
        self._writes_answered = remote.counters.proposals_answered
        is_waiting = remote.unanswered or self.reason or not remote.own.is_valid
        if remote.connection.leader and (has_progressed or not is_waiting):
            self.reason = ""
        elif remote.connection.selector.attached_address is not None:
            query = Query("health", (), self._on_answer, expires_at=remote.now + _QUERY_SECONDS)
            self._loop.post(lambda: remote.queries.add(query))

    def _on_answer(self, answer: QueryResponse | CoordError) -> None:
        if isinstance(answer, QueryResponse):
            self.reason = why_no_commit(json.loads(answer.value)) if answer.status == OK else ""
