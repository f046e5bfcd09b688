"""A group of member processes keeps serving under simultaneous attacks, and counts what it rejected.

``python tests hostile`` measures the effect on latency.
"""

from collections.abc import Iterator

import pytest

from real.campaigns.hostile.attacks import ATTACKS
from real.campaigns.hostile.campaign import GROWTH_MAX, AttackedGroup

#: The maximum duration. The attacks stop as soon as each has been rejected.
SECONDS = 180.0
#: A busy machine must not cause a leader change.
LONG_TIMEOUTS = {"election_timeout": (3.0, 5.0), "session_ttl": 20.0}
#: The attacks without and with a valid key, and the reason under which each must be counted.
UNKNOWN_PEERS = {
    "connection flood": "T handshake",
    "slow handshake": "T handshake",
    "garbage on the port": "T handshake",
    "wrong keys": "T unknown_key",
}
CLIENTS = {
    "another's name": "T forged",
    "oversized messages": "M length",
    "nested messages": "M field",
    "10,000 messages a second": "C flood",
    "endless messages": "T endless",
    "half-open connections": "T ended",
}


@pytest.fixture(scope="module")
def attacked_group(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AttackedGroup]:
    with AttackedGroup(tmp_path_factory.mktemp("hostile"), **LONG_TIMEOUTS) as group:
        yield group


def test_every_attack_has_an_expected_rejection_reason() -> None:
    assert {**UNKNOWN_PEERS, **CLIENTS}.keys() == ATTACKS.keys()


@pytest.mark.slow
@pytest.mark.alone
@pytest.mark.parametrize("attacks", [UNKNOWN_PEERS, CLIENTS], ids=["unknown peers", "clients"])
def test_a_group_under_attack(attacked_group: AttackedGroup, attacks: dict[str, str]) -> None:
    leader = attacked_group.leader()
    outcome = attacked_group.attacked(attacks, SECONDS, 0.0, attacks.values())
    print(outcome.cells())
    assert attacked_group.leader() is leader
    assert outcome.leader_changes == 0
    assert outcome.errors == []
    assert outcome.growth < len(attacks) * GROWTH_MAX, "memory grew by more than the combined limit of all attacks"
    assert {reason for reason in attacks.values() if not outcome.refused[reason]} == set()
    for member in attacked_group.alive:
        assert member.call("put", key="after", value=member.name) > 0
