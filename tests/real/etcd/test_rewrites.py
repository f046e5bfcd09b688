"""Overwriting and deleting keys on etcd, which first requires a lookup of their leases."""

import pytest

import coord
from coord._backends.etcd import kv, retry
from support.waiting import MAX_WAIT


def test_leases_are_found_if_keys_only_reads_omit_them(etcd):
    def as_etcd_3_7(sent, piece):
        return piece.replace(b'"lease"', b'"_gone"') if b'"keys_only": true' in sent else piece

    relay = etcd.relay()
    relay.rewrite = as_etcd_3_7
    config, other = etcd.connect(relay.address).config, etcd.connect(relay.address).config
    for value in (1, 2):
        config.put("timed", value, ttl=600)
        config.put("mine", value, ephemeral=True)
    config["mine"] = 3
    with pytest.raises(coord.CoordError, match="ephemeral"):
        other["mine"] = 4
    del config["timed"]
    assert config["mine"] == 3
    assert len(etcd.call("lease/leases")["leases"]) == 2  # only the sessions' leases are left


def test_a_transaction_deletes_more_than_one_response_can_carry(alone, monkeypatch):
    def limited(line):
        return read(line if len(line) < 100_000 else b'{"message": "grpc: received message larger than max"}')

    keys, read = ["a", "b", "c"], alone._backend._gateway._read
    monkeypatch.setattr(alone._backend._gateway, "_read", limited)
    for key in keys:
        alone.config[key] = "x" * 60_000
    with alone.config.transaction() as transaction:
        for key in keys:
            transaction.delete(key)
    assert not alone.config.keys()


def test_a_write_whose_compare_always_fails_gives_up(alone, monkeypatch):
    alone.config.put("k", 1, ttl=600)
    before, pair_of = alone.config.revision, kv.pair_of
    with monkeypatch.context() as patch:
        patch.setattr(retry, "ATTEMPTS_MAX", 4)
        patch.setattr(kv, "pair_of", lambda found: pair_of(found)._replace(lease=0))
        with pytest.raises(coord.Unavailable, match="each of 4 attempts"):
            alone.config.put("k", 2, timeout=MAX_WAIT)
    assert (alone.config["k"], alone.config.revision) == (1, before)
