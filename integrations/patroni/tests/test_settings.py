"""Paths and lists in the `coord` section."""

from patroni_coord.settings import read


def test_a_tilde_is_expanded_and_a_trailing_comma_ignored(monkeypatch):
    monkeypatch.setenv("HOME", "/home/postgres")
    section = {"name": "a", "seeds": "127.0.0.1:7400,", "bind": "127.0.0.1:7400", "data_dir": "~/coord", "key": "~/key"}
    found = read(section, {"PATRONI_COORD_ALLOWED": "~/allowed"})
    assert [found.data_dir, found.key, found.allowed] == [f"/home/postgres/{x}" for x in ("coord", "key", "allowed")]
    assert found.seeds == ["tcp://127.0.0.1:7400"]
