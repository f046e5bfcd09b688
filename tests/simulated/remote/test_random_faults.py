"""Short lives of a group and its clients, each from a seed; more with `COORD_EXAMPLES`. What must hold at all
times is asserted in `world`; what must hold in the end, here."""

from __future__ import annotations

import pytest

from coord.machine.values import decode_value
from remote.simulation import COUNTER, SimClient, World, settled
from support.sample_sizes import histories

ROUGH_SECONDS = 20.0
#: After the last fault: longer than a session, its grace, and the longest rest of a client without a home.
CALM_SECONDS = 40.0


def told_all(world: World, client: SimClient) -> bool:
    """It knows of everything that the members agree on."""
    revisions = {process.replica.machine.store.revision for process in world.alive()}
    value = decoded(world)
    return len(revisions) == 1 and client.mirror.includes(max(revisions)) and client.watched[-1:] == [value]


def left_behind(world: World, client: SimClient) -> set[int]:
    """Requests of its session in the group that nobody there would ever release."""
    newest = max((process.replica.machine for process in world.alive()), key=lambda machine: machine.applied_index)
    session = newest.sessions.get(client.remote.numbering.session)
    known = {request.id for request in client.remote.requests._live}
    return set() if session is None else set(session.requests) - known


def decoded(world: World) -> object:
    record = world.alive()[0].replica.machine.store.get(COUNTER)
    return 0 if record is None else decode_value(record.value)


def live(seed: int) -> World:
    world = World(seed)
    world.timeline.after(0.5, world.disturb, ROUGH_SECONDS)
    world.run_until(lambda: False, ROUGH_SECONDS)
    world.heal()
    world.network.calm = True
    for name in world.names:
        world._start(name)
    for client in world.clients.values():
        client.wants = False
    clients = list(world.clients.values())
    done = world.run_until(lambda: all(map(settled, clients)), ROUGH_SECONDS + CALM_SECONDS)
    assert done, f"seed {seed}: not all was answered within {CALM_SECONDS:g} s after the last fault"
    world.run_until(lambda: all(told_all(world, client) for client in clients), world.timeline.now + CALM_SECONDS)
    return world


@pytest.mark.parametrize("seed", range(histories(4)))
def test_a_life(seed: int) -> None:
    world = live(seed)
    record, value = world.alive()[0].replica.machine.store.get(COUNTER), decoded(world)
    clients = list(world.clients.values())
    added, unknown = sum(client.added for client in clients), sum(client.unknown for client in clients)
    assert isinstance(value, int)
    assert added <= value <= added + unknown, f"{value} after {added} additions and {unknown} that may have happened"
    assert added > 20 and len(world.tokens) > 3, f"{added} additions, {len(world.tokens)} grants: nothing went on"
    assert any(client.side_answers for client in clients) and any(client.sent_again for client in clients)
    for client in clients:
        assert left_behind(world, client) == set(), f"{client.name} holds or waits, and does not know of it"
        assert client.watched[-1] == value, f"{client.name} was not told of the last change"
        copied = client.mirror.copy.get(COUNTER)
        assert copied is not None and record is not None and copied[:5] == record[:5], "its copy is not what is there"
