"""The positions of fields in commands, replies and config rows, for code that reads a single field.

These values stay plain tuples, because msgpack decodes to tuples and the garbage collector does not track them (see
`coord._consensus.machine.records.Row`). The first item of a command, comparison, operation or reply is its kind.
"""

from typing import Final

# A session's command.
SESSION: Final = 1
SEQUENCE: Final = 2
#: The start of the fields that follow the low-water mark.
ARGUMENTS: Final = 4
#: The config key, the prefix or the lock's name.
NAME: Final = 4
REQUEST: Final = 5
COMPARES: Final = 4
OPERATIONS: Final = 5
COMMIT_ID: Final = 6
LOCK_VALUE: Final = 7
ACQUIRE_DELAY: Final = 9
HOLD_TTL: Final = 12

# A comparison or an operation of a transaction.
KEY: Final = 1
EXPECTED: Final = 2
HOLD_SESSION: Final = 2
HOLD_REQUEST: Final = 3
PUT_VALUE: Final = 2
PUT_EPHEMERAL: Final = 3
PUT_TTL: Final = 4

# A reply, by status. `coord._consensus.machine.replies` describes the fields.
OK_REVISION: Final = 1
OK_CHANGED: Final = 2
OK_STATE: Final = 3
CONFLICT_KEY: Final = 1
CONFLICT_ROW: Final = 2
QUOTA_NAME: Final = 1
QUOTA_LIMIT: Final = 2
GRANTED_TOKEN: Final = 1
GRANTED_SLOT: Final = 2

# A config row. `KeyRecord` describes the fields.
ROW_VALUE: Final = 0
ROW_REVISION: Final = 1
ROW_CREATED: Final = 2
ROW_VERSION: Final = 3
ROW_SESSION: Final = 4
ROW_EXPIRES_AT: Final = 5
ROW_DIGEST: Final = 6
