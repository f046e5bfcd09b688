"""The permissions that docs/advanced/permissions.md lists for shards are sufficient."""

import pytest

import coord
from support.shard_workers import Worker, short_delays  # noqa: F401
from support.waiting import until

WORKER = ("write=coord/shards/mail/", "lock=shards:mail", "lock=shard:mail/")
READER = ("read=coord/shards/mail/", "read=shard:mail/")


def test_a_restricted_worker_owns_items_and_a_restricted_reader_sees_them(locked, restricted_client):
    locked.nodes["a"].config["tenants/a"] = 1
    worker = Worker(restricted_client("poller", *WORKER, "read=tenants/").shards("mail", prefix="tenants/"))
    worker.wait_for(1)
    shards = restricted_client("reader", *READER, "read=tenants/").shards("mail", prefix="tenants/")
    until(lambda: shards.owners() == {"tenants/a": "poller"}, "the owners")
    assert worker.shards.close()


def test_missing_permissions_are_reported(restricted_client, caplog):
    worker = Worker(restricted_client("poller", "write=jobs/", "lock=jobs/").shards("mail", count=1))
    until(lambda: "does not let it" in caplog.text, "the log message")
    with pytest.raises(coord.AuthenticationError, match="does not let it"):
        worker.shards.owners()
