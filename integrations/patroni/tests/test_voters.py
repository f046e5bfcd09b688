"""With the setting `voters`, coord manages the members and this module does not."""

from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest

import coord
from patroni_coord import joining, steward
from patroni_coord.settings import read
from support.waiting import until

SECTION = {"name": "a", "seeds": "127.0.0.1:7400", "bind": "127.0.0.1:7400", "data_dir": "/state", "voters": 3}


@pytest.mark.parametrize(
    ("more", "error"),
    [({"voters": 4}, "3, 5 or 7"), ({"dismiss_after": 5}, "Remove it"), ({"leave_on_stop": True}, "Remove it")],
)
def test_invalid_settings(more, error):
    with pytest.raises(coord.ConfigurationError, match=error):
        read(SECTION | more, {})


def test_dns_seeds_keep_coords_defaults_and_stand_alone(monkeypatch):
    settings = read(SECTION | {"seeds": "dns+tcp://db:7400"}, {"PATRONI_COORD_VOTERS": "5"})
    settings.check()
    assert [settings.for_member()[name] for name in ("voters", "expect", "leave_on_stop")] == [5, None, False]
    monkeypatch.setattr(coord, "connect", lambda addresses, **_: addresses)
    assert joining.connect(settings, 1) == ["dns+tcp://db:7400"]


def test_the_steward_removes_no_member(monkeypatch):
    members = [coord.Member(name, "", True, name != "z", 0, 0, 1e6, 1) for name in "abcz"]
    handle = MagicMock(home="a")
    handle.status.return_value = SimpleNamespace(leader="a", term=1, members=members)
    monkeypatch.setattr(steward, "time", clock := Mock())
    checking = steward.Steward(read(SECTION, {}))
    for clock.monotonic.return_value in (0, 1e6):
        checking.check(handle)
    assert not handle.cluster.mock_calls and not handle.config.mock_calls


def test_coord_replaces_a_voter_and_takes_it_back_as_a_learner(group):
    def roles():
        return {member.name: member.voter for member in a.handle.cluster.members()}

    group.settings |= {"mode": "thread", "voters": 3}
    a, _, c = group.bootstrap()
    assert a.take_leader()
    group.member("d")
    until(lambda: roles() == {"a": True, "b": True, "c": True, "d": False})
    c.close()
    until(lambda: roles() == dict.fromkeys("abd", True))
    assert group.member("c").get_cluster().leader.name == "a"
    until(lambda: roles() == {"a": True, "b": True, "c": False, "d": True})
    assert steward.ESTABLISHED not in a.handle.config
