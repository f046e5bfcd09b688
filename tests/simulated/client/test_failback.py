"""Busy clients return to a member that was down, and then stay there."""

from collections import Counter
from functools import partial

import pytest

from coord._consensus.machine.values import decode_value
from simulated.client.simulation import COUNTER, ClientSimulation, settled

CLIENTS = 6
#: Seconds. These replace `coord._client.remote.member_selector.FAILBACK_MIN` and `FAILBACK_MAX`.
SHORTEST, LONGEST = 2.0, 8.0


def clients_per_member(sim: ClientSimulation) -> Counter[str]:
    """How many clients each member has."""
    return Counter(
        client.remote.connection.member_name for client in sim.clients.values() if client.remote.connection.address
    )


@pytest.mark.slow
def test_members_that_are_killed_one_after_the_other_get_their_clients_back() -> None:
    sim = ClientSimulation(11, CLIENTS, rough=False)
    clients = list(sim.clients.values())
    for client in clients:
        client.remote.connection.selector.failback_delays = SHORTEST, LONGEST
    assert sim.run_until(lambda: clients_per_member(sim).total() == CLIENTS, 10.0)
    before = clients_per_member(sim)
    assert len(before) == len(sim.names), f"{before}: this seed leaves a member without clients"
    for name in ("a", "b"):
        sim.kill(name)
        assert sim.run_until(
            lambda name=name: name not in (now := clients_per_member(sim)) and now.total() == CLIENTS, 60.0
        )
        sim.start(name)
    assert clients_per_member(sim) != before
    back = sim.run_until(lambda: clients_per_member(sim) == before, sim.timeline.now + 2 * LONGEST)
    assert back, f"{clients_per_member(sim)}, and before the kills {before}"
    moves = []
    for client in clients:
        client.remote.on_disconnected = partial(moves.append, client.name)
    sim.run_until(lambda: moves, sim.timeline.now + LONGEST)
    assert not moves, "clients keep changing their member"

    for client in clients:
        client.wants = False
    assert sim.run_until(lambda: all(map(settled, clients)), sim.timeline.now + 10.0)
    record = sim.alive()[0].replica.machine.store.get(COUNTER)
    assert record is not None
    assert decode_value(record.value) == sum(client.added for client in clients) > 100
    assert not any(client.unknown or client.losses for client in clients), (
        "a client lost a write or a lock when it changed its member"
    )
