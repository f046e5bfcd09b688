"""Leaves a transaction in doubt, as a worker does that dies during a commit."""

import pytest
import sqlalchemy
from sqlalchemy import orm

import coord
import coord.aio
from coord._extensions.transactions.participants.adapt import adapt
from coord.testing.participants import HookedParticipant
from support.databases import write


def leave_in_doubt(here, database, key, hold=None):
    """Run a transaction that the database commits, but whose response is lost. Return its id."""

    def hook(step):
        if step == "after tpc_commit":
            raise ConnectionError

    tx, connection = here.transaction(), database.open()
    tx.enlist(HookedParticipant(adapt(connection), hook), name="one")
    write(connection, key)
    tx.put(key, "decided")
    if hold:
        tx.require(hold)
    with pytest.raises(coord.TransactionInDoubt):
        tx.commit()
    return tx.id


class Row(orm.declarative_base()):
    __tablename__ = "rows"
    key = sqlalchemy.Column(sqlalchemy.Text, primary_key=True)
