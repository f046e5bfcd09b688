"""Transactions of the config map alone."""

import threading

import pytest

import coord
from real.conformance.deployment import is_newest
from support.waiting import until

COVERS = (coord.ConfigMap, coord.Transaction)


def test_a_transaction_happens_at_one_revision(entry, cfg):
    first = cfg.put("a", 1)
    cfg["c"] = 3
    with cfg.transaction() as t:
        t.require_revision("a", first)
        t.require_revision("b", coord.ABSENT)
        t.put("a", 2)
        t.put("b", 2)
        t.delete("c")
        t.delete("never there")
        assert t.revision is None
        assert cfg.snapshot() == {"a": 1, "c": 3}
    assert is_newest(entry, cfg, t.revision)
    assert cfg.snapshot() == {"a": 2, "b": 2}
    entries = [cfg.entry("a"), cfg.entry("b")]
    assert [each and each.revision for each in entries] == [t.revision, t.revision]


def test_a_transaction_that_conflicts_changes_nothing(entry, cfg):
    cfg["a"] = 1
    before = cfg.revision
    t = cfg.transaction()
    t.put("b", 1)
    t.require_revision("a", coord.ABSENT)
    with pytest.raises(coord.Conflict) as caught, t:
        assert len(cfg) == 1
    assert caught.value.entry == cfg.entry("a")
    assert cfg.snapshot() == {"a": 1}
    assert is_newest(entry, cfg, before)
    assert t.revision is None


def test_a_transaction_may_require_that_a_key_exists_or_that_nothing_is_under_a_prefix(cfg):
    cfg["team/"], cfg["team0"] = True, 1
    for member in ("team/a", "team/b"):
        with cfg.transaction() as t:
            t.require_exists("team/")
            t.put(member, 1)
    t = cfg.transaction()
    t.require_empty("team/")
    t.delete("team0")
    with pytest.raises(coord.Conflict, match="'team/' is at revision") as caught:
        t.commit()
    assert (caught.value.key, caught.value.entry) == ("team/", cfg.entry("team/"))
    for key in ("team/", "team/a", "team/b"):
        del cfg[key]
    t = cfg.transaction()
    t.require_exists("team/")
    t.put("team/c", 1)
    with pytest.raises(coord.Conflict, match="'team/' is absent"):
        t.commit()
    with cfg.transaction() as t:
        t.require_empty("team/")
        t.delete("team0")
    assert cfg.snapshot() == {}


def test_a_transaction_whose_block_raises_is_not_sent(cfg):
    with pytest.raises(ZeroDivisionError), cfg.transaction() as t:
        t.put("a", 1 // len(cfg))
    t = cfg.transaction()
    t.put("a", 1)
    with pytest.raises(ZeroDivisionError), t:
        t.put("b", 1 // len(cfg))
    assert len(cfg) == 0


def test_a_transaction_rejects_duplicate_keys_too_many_keys_and_late_changes(cfg):
    t = cfg.transaction()
    t.put("a", 1)
    with pytest.raises(ValueError, match="twice"):
        t.put("a", 2)
    with pytest.raises(ValueError, match="twice"):
        t.delete("a")
    for number in range(127):
        t.put(f"k{number}", number)
    with pytest.raises(ValueError, match="128"):
        t.put("one more", 1)
    for number in range(128):
        t.require_revision(f"k{number}", coord.ABSENT)
    with pytest.raises(ValueError, match="128"):
        t.require_revision("one more", coord.ABSENT)
    t.commit()
    assert len(cfg) == 128
    for late in (lambda: t.put("b", 1), lambda: t.delete("b"), lambda: t.require_revision("b", 1), t.commit):
        with pytest.raises(RuntimeError, match="committed"):
            late()


def test_an_empty_transaction_changes_nothing(entry, cfg):
    before = cfg.put("a", 1)
    with cfg.watch(initial=False, timeout=0.05) as watch:
        with cfg.transaction() as t:
            pass
        with cfg.transaction() as checked:
            checked.require_revision("a", before)
        assert list(watch) == []
    assert t.revision is not None and checked.revision is not None
    assert before < t.revision < checked.revision
    assert is_newest(entry, cfg, before)


def test_readers_never_see_half_a_transaction(size, cfg):
    keys = [f"k{number}" for number in range(40)]
    stop = threading.Event()
    torn = []

    def read():
        newest = -1
        while not stop.is_set():
            seen = set(cfg.snapshot().values()) | set(cfg.values("k"))
            if len(set(cfg.values())) > 1 or min(seen, default=newest) < newest:
                torn.append(seen)
            newest = max(seen, default=newest)

    reader = threading.Thread(target=read)
    reader.start()
    for number in range(size(40)):
        with cfg.transaction() as t:
            for key in keys:
                t.put(key, number)
    stop.set()
    reader.join()
    assert torn == []


@pytest.mark.parametrize("distributed", [False, True])
def test_require_value(here, distributed):
    def swap(old, new):
        with (here if distributed else here.config).transaction() as transaction:
            transaction.require_value("k", old)
            transaction.put("k", new)

    with pytest.raises(coord.Conflict):
        swap(None, 1)
    here.config["k"] = {"b": 1, "a": None}
    swap(here.config["k"], 1)
    with pytest.raises(coord.Conflict) as caught:
        swap(True, 2)
    assert caught.value.entry.value == here.config["k"] == 1


def test_a_transaction_may_require_a_hold(here, cfg, prefix):
    with here.lock(prefix) as hold:
        with cfg.transaction() as t:
            t.require(hold)
            t.put("k", 1)
        late = cfg.transaction()
        late.require(hold)
        late.put("k", 2)
    with pytest.raises(coord.LockLost):
        late.commit()
    assert cfg["k"] == 1


def test_a_transaction_may_be_committed_inside_its_block(cfg):
    with cfg.transaction() as t:
        t.put("k", 1)
        revision = t.commit()
    assert t.revision == revision == cfg.entry("k").revision


def test_a_transaction_writes_ephemeral_and_expiring_keys(here, cfg, lose_session):
    with cfg.transaction() as t:
        t.put("ephemeral", 1, ephemeral=True)
        t.put("expiring", 2, ttl=1000)
    assert cfg.entry("ephemeral").session == here.session.id
    assert 900 < until(lambda: cfg.entry("expiring").expires, "the group's time") < 1100
    lose_session(here)
    assert cfg.keys(linearizable=True) == ["expiring"]
