"""A group and its clients under random faults. `COORD_EXAMPLES` runs more seeds.

`simulated.client.simulation` checks the invariants during the run. This module checks the final state.
"""

import pytest

from coord._consensus.machine.values import decode_value
from simulated.client.simulation import COUNTER, ClientSimulation, SimClient, settled
from support.slow import seed_parameters

ROUGH_SECONDS = 20.0
#: After the last fault: longer than a session, its grace, and the longest backoff of a detached client.
CALM_SECONDS = 40.0


def is_up_to_date(sim: ClientSimulation, client: SimClient) -> bool:
    """Return whether the members agree, and the client has seen their newest revision."""
    revisions = {process.replica.machine.store.revision for process in sim.alive()}
    value = decoded(sim)
    return len(revisions) == 1 and client.mirror.includes(max(revisions)) and client.watched[-1:] == [value]


def left_behind(sim: ClientSimulation, client: SimClient) -> set[int]:
    """Return the lock requests that the group has for the client's session, but that the client has forgotten."""
    newest = max((process.replica.machine for process in sim.alive()), key=lambda machine: machine.applied_index)
    session = newest.sessions.get(client.remote.numbering.session)
    known = {request.id for request in client.remote.requests._live}
    return set() if session is None else set(session.requests) - known


def decoded(sim: ClientSimulation) -> object:
    record = sim.alive()[0].replica.machine.store.get(COUNTER)
    return 0 if record is None else decode_value(record.value)


def run_with_faults(seed: int) -> ClientSimulation:
    sim = ClientSimulation(seed)
    sim.timeline.after(0.5, sim.disturb, ROUGH_SECONDS)
    sim.run_until(lambda: False, ROUGH_SECONDS)
    sim.heal()
    sim.network.calm = True
    for name in sim.names:
        sim._start(name)
    for client in sim.clients.values():
        client.wants = False
    clients = list(sim.clients.values())
    done = sim.run_until(lambda: all(map(settled, clients)), ROUGH_SECONDS + CALM_SECONDS)
    assert done, f"seed {seed}: requests were still pending {CALM_SECONDS:g} s after the last fault"
    sim.run_until(lambda: all(is_up_to_date(sim, client) for client in clients), sim.timeline.now + CALM_SECONDS)
    return sim


@pytest.mark.parametrize("seed", seed_parameters(1, 4))
def test_clients_stay_consistent_under_random_faults(seed: int) -> None:
    sim = run_with_faults(seed)
    record, value = sim.alive()[0].replica.machine.store.get(COUNTER), decoded(sim)
    clients = list(sim.clients.values())
    added, unknown = sum(client.added for client in clients), sum(client.unknown for client in clients)
    assert isinstance(value, int)
    assert added <= value <= added + unknown, f"{value} after {added} additions and {unknown} that may have happened"
    assert added > 20 and len(sim.tokens) > 3, f"{added} additions, {len(sim.tokens)} grants: too little progress"
    assert any(client.inline_answers for client in clients) and any(client.sent_again for client in clients)
    for client in clients:
        assert left_behind(sim, client) == set(), f"the group has lock requests that {client.name} has forgotten"
        assert client.watched[-1] == value, f"{client.name} was not notified of the last change"
        copied = client.mirror.copy.get(COUNTER)
        assert copied is not None and record is not None and copied[:5] == record[:5], (
            "the client's copy is out of date"
        )
