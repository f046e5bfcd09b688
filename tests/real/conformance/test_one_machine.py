"""The behaviour of a member without `bind`, which only the entry point `from_env` has."""

import sys

import pytest

import coord
from coord._consensus.storage import disk
from coord._consensus.storage.unsynced import MARKER
from coord._platform import containers
from support.waiting import until


@pytest.fixture(autouse=True)
def never_idle(monkeypatch):
    monkeypatch.setattr(disk, "_IDLE_SECONDS", 600.0)


@pytest.mark.only_on("from_env")
def test_each_test_starts_with_a_member_that_skips_syncs(deployment, here, other):
    if sys.platform != "linux" or not containers.is_on_local_file_system(str(deployment.data_dir)):
        pytest.skip("platform: only a member on a local file system of Linux skips syncs")
    until((deployment.data_dir / MARKER).exists, "the member skips syncs")


@pytest.mark.only_on("from_env")
def test_the_member_leads_and_cannot_add_another(here):
    until(lambda: here.health().why_not_raft_leader() == "", "the member leads")
    with pytest.raises(coord.MembershipError, match="has no listen address"):
        here.cluster.add("d", "tcp://127.0.0.1:1")
