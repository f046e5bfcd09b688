"""The size of the server's responses. The simulation tests how many requests and rows there are."""

import psycopg

from coord._backends.postgres import sql
from coord._backends.postgres.link import Read, RowId
from support.waiting import MAX_WAIT


def test_a_page_is_one_column_and_shorter_than_hex(url, connect, group):
    connect().config.put("key", bytes(10_000), timeout=MAX_WAIT)
    request = Read(RowId())
    with psycopg.connect(url, autocommit=True) as connection:
        result = connection.pgconn.exec_(sql.statements(sql.literal(group), request, MAX_WAIT).encode())
        assert result.nfields == 1
        text = result.get_value(0, 0)
    stored = sum(len(row.body) for row in sql.response(request, [[text]]).rows)
    assert 10_000 < stored < len(text) < 1.9 * stored
