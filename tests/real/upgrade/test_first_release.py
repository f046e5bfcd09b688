"""A group of the first release, taken from git, is upgraded member by member under load."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

import coord
from real.member.history import History
from real.member.workload import Workload
from real.upgrade.mixed_groups import WRITES, check_end, use
from support.member_processes import Group
from support.waiting import MAX_WAIT


def commit(client, connection, timeout):
    with client.transaction(timeout=timeout) as tx:
        tx.enlist(connection, name="orders")
        tx.put("new/transaction", True)


@pytest.mark.slow
@pytest.mark.parametrize("release", ["c4cdd0d"], indirect=True)
def test_new_features_are_unavailable_until_the_last_member_is_upgraded(release, tmp_path):
    group, history = Group(tmp_path, forked=True), History()
    for member in group.members.values():
        use(member, release)
    with group, coord.connect(group.peers) as client, closing(sqlite3.connect(tmp_path / "orders.db")) as connection:
        with Workload(group, history, 1) as load:
            for member in group.alive:
                load.wait(history.acknowledged + WRITES)
                client.config.put("new/attached", True, timeout=MAX_WAIT)
                assert client.lock("job").describe().transactions == ()
                with pytest.raises(coord.Unavailable):
                    commit(client, connection, 1.0)
                with pytest.raises(coord.Unavailable):
                    client.register("new").get(timeout=0.5)
                member.kill()
                use(member, None)
                member.start()
            commit(client, connection, MAX_WAIT)
            assert client.decide("new", 1, timeout=MAX_WAIT) == 1
            load.wait(history.acknowledged + WRITES)
        load.check()
        check_end(group, history)
        assert client.config["new/transaction"]
