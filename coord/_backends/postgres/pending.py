"""The record of a request that a process has sent while its copy was in step with the log."""

import math
from dataclasses import dataclass

from coord._client.reads import Read


@dataclass(slots=True)
class Pending:
    """The work of one request. It completes once the copy has reached the head that the response reported."""

    sent_at: float
    reads: list[Read]
    #: The session and number of the renewal that the appended row carries.
    renewal: tuple[int, int] | None
    appends: bool
    #: Whether the request has any effect, so that a stop waits for it.
    writes: bool
    #: `Page.appended` and `Page.head` of the first response.
    appended: int = 0
    head: float = math.inf
