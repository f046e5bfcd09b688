"""Turns requests into SQL, and results into responses.

A request is one message with complete transactions, so no transaction waits for a client that may be frozen. Such a
message cannot have parameters. Only integers, hexadecimal digits and the percent-encoded group name enter its text.

The server does not notice that a client has left while a statement waits, so every statement has a timeout. All
settings are local to a transaction, because a pooler shares the server's session with the application.
"""

import base64
import struct
from collections.abc import Sequence
from functools import lru_cache
from urllib.parse import quote

from coord._backends.postgres.link import (
    CLAIM_POSITION,
    DELETE_BYTES,
    Fetch,
    Fetched,
    Page,
    Part,
    Read,
    Row,
    RowId,
    Save,
)

#: The row of a SELECT in text format, or an empty list if it returned none.
type Result = Sequence[bytes | None]

_BEGIN = "BEGIN ISOLATION LEVEL READ COMMITTED;"
_ROW_HEADER = struct.Struct(">qqi")
#: The server gets this fraction of the client's deadline, so that its error arrives in time.
_SERVER_SHARE = 0.9
#: Makes a SELECT's transaction deliver the warning about an unreplicated commit. SET would lengthen the response.
_WITH_WARNINGS = "FROM set_config('client_min_messages', 'warning', true)"
#: Providers bill outgoing bytes. Each column of a result costs about 30 of them, and base64 is shorter than hex.
_PACKED_PAGE = "format('%s,%s,%s,%s', head, intact, known, encode(decode(page, 'hex'), 'base64')) AS p"
#: What deleting a row costs in addition to its body, in bytes.
_DELETE_OVERHEAD = 1024
#: A trial row must not fit into a gap that is too small for ordinary rows. The server does not compress this size.
_TRIAL_BYTES = 1024
#: Larger rows are not offered, because an offered row is sent and stored twice.
_OFFER_BYTES = 1024


def literal(group: str) -> str:
    """Return the SQL literal under which the tables store `group`."""
    return f"'{quote(group, safe='', errors='surrogatepass')}'"


def _milliseconds(seconds: float) -> int:
    return int(min(max(1, seconds * _SERVER_SHARE * 1000), 2**31 - 1))


@lru_cache(maxsize=16)
def _timeout(kind: str, seconds: float) -> str:
    return f"SET LOCAL {kind}_timeout = '{_milliseconds(seconds)}ms';"


def _remaining_timeout(seconds: float) -> str:
    """Return a statement that limits the next one to the rest of `seconds`, counted from the message's arrival."""
    # SET accepts no expression, and a column or a row would lengthen the response.
    elapsed = "greatest(0, 1000 * date_part('epoch', clock_timestamp() - statement_timestamp()))"
    left = f"greatest(1, {_milliseconds(seconds)} - {elapsed})::int::text"
    return f"SELECT WHERE set_config('statement_timeout', {left}, true) IS NULL;"


def within(seconds: float, transaction: str) -> str:
    """Return a message in which the server cancels any statement of `transaction` before it has taken `seconds`."""
    return _timeout("lock", seconds) + _timeout("statement", seconds) + transaction


def statements(group: str, request: Read | Fetch, seconds: float) -> str:
    """Return the message for `request`, which the server ends within `seconds`. `group` comes from `literal`."""
    if isinstance(request, Fetch):
        position = f"AND s.position = {request.position:d}" if request.number else ""
        return (
            f"SET TRANSACTION ISOLATION LEVEL READ COMMITTED;{_timeout('statement', seconds)}"
            f"SELECT s.position, wall, encode(body, 'hex') FROM coord.snapshot s WHERE group_name = {group} "
            f"AND part = {request.number:d} {position} ORDER BY s.position DESC LIMIT 1"
        )
    writes = []
    if request.body:
        writes.append(append(group, request.after, request.body, request.begins_epoch))
    if request.save:
        writes.append(save(group, request.save))
    timeout = _timeout("statement", seconds)
    text = ""
    if request.listen:
        text += "BEGIN;UNLISTEN *;" + "".join(f"LISTEN coord_{channel:x};" for channel in request.listen) + "COMMIT;"
    if request.notify:
        # NOTIFY takes a server-wide lock until its commit, which must not include the append's disk flush. It waits
        # for that lock during the commit, where statement_timeout does not apply.
        notify = "".join(f"NOTIFY coord_{channel:x};" for channel in request.notify)
        text += f"BEGIN;{_timeout('lock', seconds)}{notify}COMMIT;"
        timeout = _remaining_timeout(seconds)
    if request.may_offer and len(request.body) <= _OFFER_BYTES:
        text += offer(group, request.after, request.body)
    for write in writes:
        # Commit before reading. A large result for a frozen client would block the server while it holds the lock.
        text += f"{_BEGIN}{timeout}{write};COMMIT;"
        timeout = _remaining_timeout(seconds)
    text += timeout
    after = request.after
    return f"{text}SELECT {_PACKED_PAGE} FROM coord.read({group}, {after.position:d}, {after.wall:d})"


def barrier(group: str, seconds: float) -> str:
    """Return a message that changes nothing, and completes once all earlier commits are on the synchronous standby.

    Only a commit that has written something waits for the standby. No timeout ends that wait, so the group's lock
    limits it to one connection.
    """
    return (
        f"{_BEGIN}{_timeout('statement', seconds / 2)}{_lock(group)};"
        "SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off';"
        f"INSERT INTO coord.snapshot VALUES (-1, 0, -1, {group}, '');"
        f"DELETE FROM coord.snapshot s WHERE group_name = {group} AND s.position = -1;COMMIT"
    )


def append(group: str, after: RowId, body: bytes, begins_epoch: bool) -> str:
    return (
        f"SELECT coord.append({group}, {after.position:d}, {after.wall:d}, {begins_epoch}, {_bytes(body)}) "
        f"{_WITH_WARNINGS}"
    )


def offer(group: str, after: RowId, body: bytes) -> str:
    """Return a transaction that offers a row if the group's lock is busy. Schemas before revision 3 ignore it.

    It waits for no lock, so it needs no statement timeout, which would double its cost.
    """
    return f"{_BEGIN}SELECT FROM coord.save({group}, {-after.position:d}, {after.wall:d}, 0, {_bytes(body)}, 0, 0);END;"


def trial_append(group: str, after: RowId) -> str:
    """Return a message that appends a row and rolls it back, so that no process ever sees the row."""
    return f"{_BEGIN}{append(group, after, bytes(_TRIAL_BYTES), begins_epoch=True)};ROLLBACK"


def save(group: str, step: Save) -> str:
    (position, wall), number, body = step.part
    return (
        f"SELECT coord.save({group}, {position:d}, {wall:d}, {number:d}, {_bytes(body)}, {step.parts:d}, "
        f"{_keep_from(group, step)})"
    )


def _keep_from(group: str, step: Save) -> str:
    """Return an expression for `step.keep_from`, lowered so that the deletion fits into the statement's timeout."""
    if step.part.number:
        return "0"
    return (
        f"least({step.keep_from:d}, (SELECT p FROM (SELECT l.position AS p, sum(length(body) + {_DELETE_OVERHEAD}) "
        "OVER (ORDER BY l.position ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS before FROM coord.log l "
        f"WHERE group_name = {group}) AS oldest WHERE before >= {DELETE_BYTES} ORDER BY p LIMIT 1))"
    )


def read_claim(group: str) -> str:
    return f"SELECT encode(body, 'hex') FROM coord.log l WHERE group_name = {group} AND l.position = {CLAIM_POSITION}"


def take_claim(group: str, claim: bytes) -> str:
    """Return statements that block the group's appends, and delete its claim. The last returns a row if it did so."""
    return (
        f"{_lock(group)};DELETE FROM coord.log l WHERE group_name = {group} AND l.position = {CLAIM_POSITION} "
        f"AND body = {_bytes(claim)} RETURNING 1"
    )


def store_claim(group: str, claim: bytes, previous: bytes | None) -> str:
    return (
        f"{_BEGIN}{_lock(group) if previous is None else take_claim(group, previous)};"
        f"INSERT INTO coord.log SELECT {CLAIM_POSITION}, 0, pg_postmaster_start_time(), pg_current_xact_id()::xid, "
        f"{group}, {_bytes(claim)} WHERE NOT EXISTS (SELECT FROM coord.log WHERE group_name = {group}) "
        f"AND NOT EXISTS (SELECT FROM coord.snapshot WHERE group_name = {group});COMMIT"
    )


def _lock(group: str) -> str:
    """Return a statement that takes the same lock as the SQL function that appends a row."""
    return f"SELECT pg_advisory_xact_lock(1668247410, hashtext({group})) {_WITH_WARNINGS}"


def response(request: Read | Fetch, results: Sequence[Result]) -> Page | Fetched:
    """Return the response to `request`, given the result of each SELECT in its message."""
    if isinstance(request, Fetch):
        if not results[0]:
            return Fetched(None)
        position, wall, body = results[0]
        return Fetched(Part(RowId(int(position or 0), int(wall or 0)), request.number, unhex(body)))
    head, intact, known, page = (results[-1][0] or b"").split(b",")
    appended = int(results[0][0] or 0) if request.body else 0
    is_known = known == b"t" if known else None
    return Page(appended, int(head), intact == b"t", is_known, _rows(base64.b64decode(page)) if page else [])


def _bytes(data: bytes) -> str:
    return f"decode('{data.hex()}', 'hex')"


def unhex(text: bytes | None) -> bytes:
    return bytes.fromhex(text.decode()) if text else b""


def _rows(page: bytes) -> list[Row]:
    rows, end = [], 0
    while end < len(page):
        position, wall, length = _ROW_HEADER.unpack_from(page, end)
        end += _ROW_HEADER.size + length
        rows.append(Row(RowId(position, wall), page[end - length : end]))
    return rows
