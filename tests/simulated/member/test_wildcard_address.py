"""A member that has lost its peers setting knows only its `bind`, which may mean every interface."""

from dataclasses import replace

import pytest

import coord.testing
from coord._features.calls.caller import caller_of
from coord._member import joining, replica

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("is_old_release", [False, True])
@pytest.mark.parametrize("bind", ["tcp://0.0.0.0:7400", "tcp://[::]:7400"])
def test_the_member_keeps_its_stored_address(bind, is_old_release, monkeypatch):
    warnings = []

    def lose_peers(addresses, name, membership):
        return {name: bind} if is_old_release else joining.without_wildcard({name: bind}, name, membership)

    with coord.testing.Group(virtual=True) as group:
        name = group.followers()[0].name
        group[name].config["key"] = 1
        group.kill(name)
        monkeypatch.setattr(replica, "without_wildcard", lose_peers)
        monkeypatch.setattr(joining._log, "warning", lambda text, *arguments: warnings.append(text))
        group.restart(name)
        group.run(5)
        group[name].config["key"] = 2
        assert bind not in {member.address for member in group.leader().cluster.members()}
        # Remedies print these addresses in commands for other machines.
        assert bind not in replica.member_of(caller_of(group[name]).loop).status.facts()["addresses"].values()
    assert is_old_release or "COORD_PEERS" in warnings[0]


def test_a_wildcard_in_the_log_does_not_replace_an_address_from_peers():
    with coord.testing.Group(virtual=True) as group:
        member = replica.member_of(caller_of(group["a"]).loop)
        record = member.core.membership.members["b"]
        member.joining._introduced.clear()
        assert member.joining.address_of("b", replace(record, address="tcp://0.0.0.0:7400")) == record.address
