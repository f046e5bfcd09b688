"""Paths, lists and Patroni's own settings in the `coord` section."""

from patroni_coord.settings import read


def test_a_tilde_is_expanded_and_a_trailing_comma_ignored(monkeypatch):
    monkeypatch.setenv("HOME", "/home/postgres")
    section = {"name": "a", "seeds": "127.0.0.1:7400,", "bind": "127.0.0.1:7400", "data_dir": "~/coord", "key": "~/key"}
    found = read(section, {"PATRONI_COORD_ALLOWED": "~/allowed"})
    assert [found.data_dir, found.key, found.allowed] == [f"/home/postgres/{x}" for x in ("coord", "key", "allowed")]
    assert found.seeds == ["tcp://127.0.0.1:7400"]


def test_patronis_site_is_not_taken_for_a_mistake():
    """Patroni 5 copies its `site` into the section of every store."""
    section = {"name": "a", "seeds": "127.0.0.1:7400"}
    assert read({**section, "site": "dc1"}, {}) == read(section, {})
