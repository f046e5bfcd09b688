"""The positions of fields in cells and messages, which are plain tuples, for code that reads a single field."""

from typing import Final

# See `coord._consensus.paxos.synod.Cell`.
CELL_PROMISED: Final = 0
CELL_ACCEPTED: Final = 1
CELL_VALUE: Final = 2
CELL_VERSION: Final = 3

# See `coord._consensus.paxos.messages`.
ID: Final = 1
KEY: Final = 2
BALLOT: Final = 3
ACCEPTED_LIMITS: Final = 3
FORWARD_OPERATIONS: Final = 4
PROMISE_FLOOR: Final = 7
PROMISE_LIMITS: Final = 8
