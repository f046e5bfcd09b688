"""A group of member processes under several attacks at once: it goes on, and says what it refused.

How long its clients wait meanwhile is measured by ``python tests hostile``.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from campaigns.hostile.attacks import ATTACKS
from campaigns.hostile.campaign import GROWTH_MAX, Besieged

#: For which the attacks go on at most, until each has been refused.
SECONDS = 180.0
#: Only an attack may depose a leader here, and no busy machine.
PATIENT = {"election_timeout": (3.0, 5.0), "session_ttl": 20.0}
#: By who knows no key, and by who has one; what each must have been counted as.
STRANGERS = {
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
def besieged(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Besieged]:
    with Besieged(tmp_path_factory.mktemp("hostile"), **PATIENT) as group:
        yield group


def test_all_attacks_are_here() -> None:
    assert {**STRANGERS, **CLIENTS}.keys() == ATTACKS.keys()


@pytest.mark.parametrize("attacks", [STRANGERS, CLIENTS], ids=["strangers", "clients"])
def test_a_group_under_attack(besieged: Besieged, attacks: dict[str, str]) -> None:
    leader = besieged.leader()
    outcome = besieged.attacked(attacks, SECONDS, 0.0, attacks.values())
    print(outcome.cells())
    assert besieged.leader() is leader
    assert outcome.leader_changes == 0
    assert outcome.errors == []
    assert outcome.growth < len(attacks) * GROWTH_MAX, "all of them at once"
    assert {reason for reason in attacks.values() if not outcome.refused[reason]} == set()
    for member in besieged.alive:
        assert member.call("put", key="after", value=member.name) > 0
