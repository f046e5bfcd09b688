"""A member that was down gets its clients back, while they work, and then all stay where they are."""

from __future__ import annotations

from collections import Counter
from functools import partial

from coord.machine.values import decode_value
from remote.simulation import COUNTER, World, settled

CLIENTS = 6
#: Instead of `coord.remote.member_selector.FAILBACK_MIN` and `FAILBACK_MAX`, seconds.
SHORTEST, LONGEST = 2.0, 8.0


def homes(world: World) -> Counter[str]:
    """How many clients each member has."""
    return Counter(
        client.remote.connection.member_name for client in world.clients.values() if client.remote.connection.address
    )


def test_members_that_are_killed_one_after_the_other_get_their_clients_back() -> None:
    world = World(11, CLIENTS, rough=False)
    clients = list(world.clients.values())
    for client in clients:
        client.remote.connection.selector.failback_delays = SHORTEST, LONGEST
    assert world.run_until(lambda: homes(world).total() == CLIENTS, 10.0)
    before = homes(world)
    assert len(before) == len(world.names), f"{before}: this seed shows nothing"
    for name in ("a", "b"):
        world.kill(name)
        assert world.run_until(lambda: homes(world)[name] == 0 and homes(world).total() == CLIENTS, 60.0)  # noqa: B023
        world.start(name)
    assert homes(world) != before
    back = world.run_until(lambda: homes(world) == before, world.timeline.now + 2 * LONGEST)
    assert back, f"{homes(world)}, and before the kills {before}"
    moves = []
    for client in clients:
        client.remote.on_disconnected = partial(moves.append, client.name)
    world.run_until(lambda: moves, world.timeline.now + LONGEST)
    assert not moves, "they go on moving"

    for client in clients:
        client.wants = False
    assert world.run_until(lambda: all(map(settled, clients)), world.timeline.now + 10.0)
    record = world.alive()[0].replica.machine.store.get(COUNTER)
    assert record is not None
    assert decode_value(record.value) == sum(client.added for client in clients) > 100
    assert not any(client.unknown or client.losses for client in clients), "a move cost somebody a write or a lock"
