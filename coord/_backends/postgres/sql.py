"""Turns requests into SQL, and results into responses.

A request is one message with complete transactions, so no transaction waits for a client that may be frozen. Such a
message cannot have parameters. Only integers, hexadecimal digits and the percent-encoded group name enter its text.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from urllib.parse import quote

from coord._backends.postgres.link import CLAIM_POSITION, Fetch, Fetched, Page, Part, Read, Row, RowId, Save

#: The first row of a SELECT in text format, or an empty list if it returned none.
Result = Sequence[bytes | None]

_BEGIN = "BEGIN ISOLATION LEVEL READ COMMITTED;"
_ROW_HEADER = struct.Struct(">qqi")


def literal(group: str) -> str:
    """Return the SQL literal under which the tables store `group`."""
    return f"'{quote(group, safe='', errors='surrogatepass')}'"


def statements(group: str, request: Read | Fetch) -> str:
    """Return the message for `request`. `group` comes from `literal`."""
    if isinstance(request, Fetch):
        position = f"AND s.position = {request.position:d}" if request.number else ""
        return (
            f"{_BEGIN}SELECT s.position, wall, encode(body, 'hex') FROM coord.snapshot s WHERE group_name = {group} "
            f"AND part = {request.number:d} {position} ORDER BY s.position DESC LIMIT 1;COMMIT"
        )
    text = ""
    if request.listen:
        text += "BEGIN;UNLISTEN *;" + "".join(f"LISTEN coord_{channel:x};" for channel in request.listen) + "COMMIT;"
    if request.notify:
        # NOTIFY takes a server-wide lock until its commit, which must not include the append's disk flush.
        text += "BEGIN;" + "".join(f"NOTIFY coord_{channel:x};" for channel in request.notify) + "COMMIT;"
    if request.body:
        # Commit before reading. A large result for a frozen client would block the server while it holds the lock.
        text += f"{_BEGIN}{append(group, request.after, request.body, request.begins_epoch)};COMMIT;"
    if request.save:
        text += f"{_BEGIN}{save(group, request.save)};COMMIT;"
    return f"{text}SELECT * FROM coord.read({group}, {request.after.position:d}, {request.after.wall:d})"


def append(group: str, after: RowId, body: bytes, begins_epoch: bool) -> str:
    return f"SELECT coord.append({group}, {after.position:d}, {after.wall:d}, {begins_epoch}, {_bytes(body)})"


def save(group: str, step: Save) -> str:
    (position, wall), number, body = step.part
    return (
        f"SELECT coord.save({group}, {position:d}, {wall:d}, {number:d}, {_bytes(body)}, {step.parts:d}, "
        f"{step.keep_from:d})"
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
    return f"SELECT pg_advisory_xact_lock(1668247410, hashtext({group}))"


def response(request: Read | Fetch, results: Sequence[Result]) -> Page | Fetched:
    """Return the response to `request`, given the result of each SELECT in its message."""
    if isinstance(request, Fetch):
        if not results[0]:
            return Fetched(None)
        position, wall, body = results[0]
        return Fetched(Part(RowId(int(position or 0), int(wall or 0)), request.number, unhex(body)))
    head, intact, known, page = results[-1]
    appended = int(results[0][0] or 0) if request.body else 0
    return Page(appended, int(head or 0), intact == b"t", None if known is None else known == b"t", _rows(unhex(page)))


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
