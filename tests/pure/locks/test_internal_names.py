"""The names of coord's own locks. They are literals here, because every release must build the same ones."""

from hashlib import sha256

import pytest

from coord._consensus import names
from coord._consensus.names import NameKind, job_lock


@pytest.mark.parametrize(
    ("built", "stored", "parsed"),
    [
        (job_lock("a/b"), "once:a/b", (NameKind.JOB, "a/b", "")),
        (job_lock(names.item_job("s", "a/%")), "once:s/!/item=a%2F%25", (NameKind.ITEM, "s", "a/%")),
        (job_lock(names.slots_job("s")), "once:s/!/slots", (NameKind.SLOTS, "s", "")),
        (job_lock(names.key_job("j", "k")), "once:j/!/key=k", (NameKind.KEY, "j", "k")),
        (names.election_lock("e"), "election:e", (NameKind.ELECTION, "e", "")),
        (names.election_lock(names.planner_election("s")), "election:shards:s", (NameKind.PLANNER, "s", "")),
        (names.shard_lock("s", "a/b"), "shard:s/a/b", (NameKind.SHARD, "s", "a/b")),
        (names.update_lock("k"), "update:k", (NameKind.UPDATE, "k", "")),
    ],
)
def test_a_name_is_built_and_parsed(built, stored, parsed):
    assert built == stored
    assert names.parse_lock(stored) == parsed
    assert stored.startswith(names.LOCK_PREFIXES)


@pytest.mark.parametrize("part", ["/!/slots", "/!/item=a", "/!/key=a"])
def test_items_and_keys_may_contain_separators(part):
    assert names.parse_job(names.item_job("s", part)) == (NameKind.ITEM, "s", part)
    assert names.parse_job(names.key_job("j", part)) == (NameKind.KEY, "j", part)


@pytest.mark.parametrize("lock", ["once", "shard:3", "shards:a/b", "a/!/slots", "my-once:a"])
def test_similar_locks_belong_to_the_application(lock):
    assert names.parse_lock(lock) == (NameKind.LOCK, lock, "")


def test_long_parts_are_shortened():
    long = "x" * 300
    assert names.key_job("j", long) == "j/!/key=~" + sha256(long.encode()).hexdigest()[:40]
    assert names.shard_lock("s", long).endswith("x#" + sha256(f"shard:s/{long}".encode()).hexdigest()[:24])
    assert names.update_lock(long + "y") == "update:" + "x" * 61 + "y"


@pytest.mark.parametrize(
    ("lock", "shown"),
    [
        ("a/!/slots", "'a/!/slots'"),
        ("once:j", "of job 'j'"),
        ("once:j/!/key=k", "of job 'j' (key 'k')"),
        ("once:s/!/item=a%2Fb", "of job 's' (item 'a/b')"),
        ("once:s/!/slots", "on a slot of schedule set 's'"),
    ],
)
def test_messages_use_the_names_of_the_application(lock, shown):
    assert names.shown_lock(lock) == shown
