"""Plausible calls of the config map either work, or raise before they write."""

import pytest

import coord
from support.waiting import until


def test_an_update_does_not_change_its_default(cfg):
    default = {"items": []}

    def add(cart):
        cart["items"].append(len(cart["items"]))
        return cart

    assert [cfg.update(key, add, default=default) for key in ("a", "b")] == [{"items": [0]}] * 2
    assert default == {"items": []}


class Frozen(dict):
    def __setitem__(self, key, value):
        raise TypeError("immutable")


@pytest.mark.parametrize("default", [Frozen(a=1), Frozen(a=[1]), {"a": Frozen(b=1)}])
def test_an_update_accepts_an_immutable_default(cfg, default):
    assert cfg.update("k", lambda value: value == default, default=default) is True


def test_an_update_keeps_the_identity_of_a_sentinel(cfg):
    missing = object()
    assert cfg.update("k", lambda value: value is missing, default=missing) is True


@pytest.mark.parametrize("change", [lambda names: names.append("bob"), lambda names: names.pop()])
def test_an_update_refuses_the_result_of_a_change_in_place(cfg, change):
    cfg.put("admins", ["ada"])
    with pytest.raises(TypeError, match="in place"):
        cfg.update("admins", change)
    assert cfg.get("admins") == ["ada"]
    assert cfg.update("admins", lambda names: None) is None


@pytest.mark.needs("registers")
def test_a_register_has_the_same_rules(here):
    register, default = here.register("plausible"), []
    with pytest.raises(TypeError, match="in place"):
        register.update(lambda names: names.append("bob"), default=default)
    assert register.update(lambda names: names.append("bob") or names, default=default) == ["bob"]
    assert default == []
    register.delete()


def test_an_update_of_an_expiring_key_needs_a_ttl(cfg):
    cfg.put("logins", 0, ttl=600)
    with pytest.raises(ValueError, match=r"ttl= to restart .* ttl=None .* one key for each period"):
        cfg.update("logins", lambda count: count + 1)
    assert cfg.update("logins", lambda count: count + 1, ttl=6000) == 1
    assert until(lambda: cfg.entry("logins").expires) > 600  # a new client does not know the time yet
    assert cfg.update("logins", lambda count: count + 1, ttl=None) == 2
    assert cfg.entry("logins").expires is None
    with pytest.raises(ValueError, match="ttl=0"):
        cfg.update("logins", pytest.fail, ttl=0)


def test_listings_omit_coords_own_keys_unless_the_prefix_names_them(here, cfg):
    here.counter("c").add()
    cfg.put("coordinates", 1)
    for prefix in "", "co", "coord":
        assert cfg.keys(prefix) == ["coordinates"]
        assert cfg.items(prefix) == [("coordinates", 1)]
        assert [entry.key for entry in cfg.entries(prefix)] == ["coordinates"]
    assert dict(cfg.snapshot()) == {"coordinates": 1}
    assert cfg.items("coord/counter/") == [("coord/counter/c", 1)]
    assert "coord/counter/c" in cfg.keys("coord/")
    assert cfg.popitem() == ("coordinates", 1)
    with pytest.raises(KeyError):
        cfg.popitem()
    assert here.counter("c").get() == 1


@pytest.mark.not_on("aio")
def test_the_length_omits_coords_own_keys(here, cfg):
    here.counter("c").add()
    assert not cfg
    cfg.put("k", 1)
    assert len(cfg) == 1


def test_a_watch_omits_coords_own_keys_unless_the_prefix_names_them(here, cfg):
    here.counter("c").add()
    with cfg.watch("") as everything, cfg.watch("coord/counter/") as own:
        here.counter("d").add()
        cfg.put("k", 1)
        assert next(everything).key == "k"
        assert next(own).key == "coord/counter/c"


def test_delete_prefix_refuses_a_prefix_that_covers_coords_own_keys(here, cfg):
    here.counter("c").add()
    cfg.put("coordinates", 1)
    for prefix in "c", "coord":
        with pytest.raises(ValueError, match="coord's own keys"):
            cfg.delete_prefix(prefix)
    assert cfg.delete_prefix("coordi") == 1
    assert cfg.delete_prefix("coord/counter/") == 1


@pytest.mark.parametrize("prefix", ["sessions/*", "sess*", "*", "coord/counter/*"])
def test_a_prefix_to_delete_is_not_a_pattern(cfg, prefix):
    cfg.put("sessions/ada", 1)
    with pytest.raises(ValueError, match="Nothing was deleted"):
        cfg.delete_prefix(prefix)
    assert cfg.keys() == ["sessions/ada"]


def test_a_required_prefix_may_end_with_a_literal_star(cfg):
    """Absent keys cannot be named one by one, so a refusal would leave no way to write this requirement."""

    def add_default_route(method):
        with cfg.transaction() as change:
            change.require_empty("routes/*")
            change.put(f"routes/*:{method}", 1)

    add_default_route("GET")
    with pytest.raises(coord.Conflict):
        add_default_route("POST")
