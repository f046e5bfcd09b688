"""A client limits the locks of a transaction by the option of its members, which may differ from its own."""

from contextlib import ExitStack
from dataclasses import replace
from types import SimpleNamespace

import pytest

import coord
from coord._features.calls.caller import caller_of
from coord._features.locks.app_transactions import APP_TRANSACTIONS
from coord._features.locks.reentry import Keeper
from real.client.entry_points import address_in, start
from support.node_group import STEADY
from support.waiting import MAX_WAIT


def test_the_members_option_applies(directory):
    with ExitStack() as stack:
        start("thread", directory, replace(STEADY, max_lock_requests=6), stack)
        client = stack.enter_context(coord.connect(address_in(directory), options=STEADY, timeout=MAX_WAIT))
        keeper = Keeper()
        APP_TRANSACTIONS.set(caller_of(client), SimpleNamespace(may_be_open=lambda: True, keepers=lambda: [keeper]))
        for name in "abc":
            client.lock(name).acquire().release()
        with pytest.raises(coord.QuotaExceeded, match="until_commit=False"):
            client.lock("d").acquire()
        keeper.end()
