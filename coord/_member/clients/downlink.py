"""Flow control for the query responses and watch updates that a member sends to one client.

Session renewals queue behind this data. Clients do not acknowledge responses, so the member requests a *receipt* after
bulk data. See `RECEIPTS` for the messages. The connection is ordered, so a receipt covers all earlier data.
"""

from coord._consensus.raft.send_window import BULK_BYTES, client_window
from coord._consensus.wire.client_messages import RECEIPTS, HolderUpdate


class Downlink:
    """The data in flight to one client. A *position* is the number of bytes sent up to some point."""

    __slots__ = ("_confirmed", "_requested", "_responses", "_window", "position")

    def __init__(self, election_timeout_min: float) -> None:
        self._window = client_window(election_timeout_min)
        self.position = 0
        #: The positions of the latest request for a receipt, and of the latest receipt.
        self._requested = 0
        self._confirmed = 0
        #: The position after each unconfirmed response, by query number.
        self._responses: dict[int, int] = {}

    @property
    def awaits_receipt(self) -> bool:
        return self._confirmed < self._requested

    @property
    def needs_receipt(self) -> bool:
        return self.position - self._requested >= BULK_BYTES

    def request_receipt(self) -> HolderUpdate:
        """Return the message that asks the client to confirm all data so far."""
        self._requested = self.position
        return HolderUpdate(RECEIPTS + self.position, 0, None)

    def record_sent(self, size: int, query_number: int | None) -> None:
        self.position += size
        if query_number is not None:
            self._responses[query_number] = self.position

    def on_receipt(self, number: int, now: float) -> None:
        position = number - RECEIPTS
        if self._confirmed < position <= self._requested:
            self._window.acknowledge(position - self._confirmed, now)
            self._confirmed = position
            self._responses = {query: end for query, end in self._responses.items() if end > position}

    def room(self, now: float) -> int:
        """Return how many bytes to send next, or 0 if the sender must wait for a receipt."""
        room = self._window.room(self.position - self._confirmed, now)
        return max(room, BULK_BYTES) if room > 0 else 0

    def is_delivering(self, position: int) -> bool:
        """Return whether the data up to `position` may still be queued, so that resending it would not help."""
        return self.awaits_receipt and position > self._confirmed

    def is_delivering_response(self, query_number: int) -> bool:
        return self.is_delivering(self._responses.get(query_number, 0))
