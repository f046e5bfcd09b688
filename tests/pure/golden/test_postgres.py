"""Rows and a snapshot that 0.4.0 stored in PostgreSQL, with an expired key, a dead holder and a server restart."""

from pathlib import Path

import pytest

import coord
from coord._backends.postgres.link import Part, Row, RowId
from coord._backends.postgres.snapshots import Download
from coord._backends.postgres.state import LogState
from coord._consensus.machine.values import decode_value


def stored(kind):
    lines = map(str.split, Path(__file__).with_name("postgres_v1.txt").read_text().splitlines())
    return [(RowId(int(f[1]), int(f[2])), int(f[3]), bytes.fromhex(f[4])) for f in lines if f[0] == kind]


def from_snapshot():
    parts = {number: Part(row, number, body) for row, number, body in stored("part")}
    download = Download(coord.Options(), lambda work: work()())
    while download.request is not None:
        download.receive(parts[download.request.number])
    assert download.result.last == parts[0].row
    return download.result


@pytest.mark.parametrize("start", [lambda: LogState(coord.Options()), from_snapshot], ids=["log", "snapshot"])
def test_every_row_gives_the_recorded_state(start):
    state = start()
    for row, state_hash, body in stored("row")[state.last.position :]:
        state.apply(Row(row, body))
        assert state.machine.state_hash == state_hash
    store = state.machine.store
    values = {key: decode_value(store.value(key)) for key in store.keys("")}
    assert values == {"after the restart": "ü", "expiring": 2, "kept": {"n": 1}}
