"""A watch may start at a revision that the group has not reached yet."""

import math

import coord


def test_reads_do_not_wait_for_the_start_revision_of_a_watch(cfg: coord.ConfigMap) -> None:
    revision = cfg.put("k", 1)
    watch = cfg.watch("k", from_revision=revision + 1000, timeout=0.5)
    assert list(watch) == []
    assert cfg.get("k", max_age=math.inf) == cfg.get("k") == 1
    watch.close()
    assert cfg.get("k", linearizable=True) == 1


def test_an_invalid_key_is_absent(cfg: coord.ConfigMap) -> None:
    assert cfg.get(5) is None
