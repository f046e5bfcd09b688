"""Clients of a group of real processes that are killed, paused and restarted at random. Locks must stay exclusive,
tokens must increase, a counter must match the acknowledged writes, a watch must be monotonic, and every client must be
served in the end."""

import os
import random
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import coord
from real.client.group import PartitionableClient
from support.member_processes import Group, MemberProcess
from support.node_group import await_renewal
from support.waiting import MAX_WAIT, until

#: COORD_SECONDS=120 injects faults for two minutes.
SECONDS = float(os.environ.get("COORD_SECONDS", "4"))
SEED = int(os.environ.get("COORD_SEED", "1"))
OPTIONS: dict[str, Any] = {"heartbeat": 0.05, "election_timeout": (0.3, 0.6), "session_ttl": 2.0}


@pytest.fixture
def ttl(request: pytest.FixtureRequest) -> float:
    """The session TTL of the clients. It is short unless the test parametrizes it."""
    return float(getattr(request, "param", OPTIONS["session_ttl"]))


@pytest.fixture
def group(tmp_path: Path, ttl: float) -> Iterator[Group]:
    with Group(tmp_path, forked=True, **{**OPTIONS, "session_ttl": ttl}) as group:
        group.leader()
        yield group


class History:
    """The operations of all clients, in one order."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.over = threading.Event()
        self.problems: list[str] = []
        self.tokens: list[int] = []
        self.holding: list[coord.Hold] = []
        self.added = self.unknown = self.grants = self.lost = 0

    def counted(self, client: PartitionableClient) -> None:
        """Increment the counter in a loop."""
        while not self.over.is_set():
            try:
                client.config.update("n", lambda value: value + 1, default=0, timeout=MAX_WAIT)
            except coord.OutcomeUnknown:
                with self.lock:
                    self.unknown += 1
            except coord.Unavailable:
                continue
            else:
                with self.lock:
                    self.added += 1

    def locked(self, client: PartitionableClient) -> None:
        """Acquire the lock in a loop, and check that no other client still holds it."""
        lock = client.lock("lock", lock_delay=0.0)
        while not self.over.is_set():
            hold = lock.acquire(timeout=1.0)
            if hold is None:
                continue
            # Another hold that is still valid by its own clock at the time of this grant would be a second holder.
            with self.lock:
                self.grants += 1
                try:
                    self.tokens.append(hold.token)
                except coord.LockLost:
                    self.lost += 1
                    continue
                others = [other for other in self.holding if other is not hold and other.held()]
                if others and hold.held():
                    self.problems.append(f"{client.name} was granted what {others} hold still")
                self.holding.append(hold)
            time.sleep(0.02)
            with self.lock:
                self.holding.remove(hold)
            try:
                hold.release()
            except coord.NotHeld, coord.OutcomeUnknown:
                self.lost += 1


def inject_faults(group: Group, rng: random.Random, history: History) -> int:
    """Kill or pause one member at a time and bring it back, until the clients have done enough work."""
    end, count = time.monotonic() + SECONDS, 0
    while time.monotonic() < end or history.added <= 20 or history.grants <= 5:
        assert time.monotonic() < end + MAX_WAIT, "the clients make no progress"
        member = rng.choice(list(group.alive))
        count += 1
        if rng.random() < 0.6:
            member.kill()
            time.sleep(rng.uniform(0.0, 1.0))
            member.start()
        else:
            member.pause()
            time.sleep(rng.uniform(0.1, 2.0))
            member.resume()
        time.sleep(rng.uniform(0.2, 1.0))
    return count


def test_clients_stay_correct_while_members_are_killed_and_paused(
    group: Group, make: Callable[[str], PartitionableClient]
) -> None:
    history, rng = History(), random.Random(SEED)
    clients = [make(f"client-{number}") for number in range(3)]
    seen: list[int] = []
    watch = clients[0].config.watch("n", callback=lambda event: seen.append(event.value))
    work = [threading.Thread(target=history.counted, args=(client,)) for client in clients]
    work += [threading.Thread(target=history.locked, args=(client,)) for client in clients]
    for thread in work:
        thread.start()
    try:
        count = inject_faults(group, rng, history)
    finally:
        history.over.set()
        for thread in work:
            thread.join(MAX_WAIT)
    assert not any(thread.is_alive() for thread in work), "a client thread hangs"
    assert not history.problems, history.problems
    assert history.tokens == sorted(set(history.tokens)), "tokens do not rise"
    value = clients[0].config.get("n", linearizable=True, timeout=MAX_WAIT)
    assert history.added <= value <= history.added + history.unknown, (
        f"{value} after {history.added} additions and {history.unknown} that may have happened"
    )
    until(lambda: seen[-1:] == [value], "the watch to have seen the last change")
    assert seen == sorted(set(seen)), "the watch repeated or reordered values"
    watch.close()
    print(
        f"\n{count} members taken away: {history.added} additions, {history.unknown} unknown, {history.grants} grants, "
        f"{history.lost} lost"
    )


def kill_attached_member(group: Group, client: PartitionableClient) -> MemberProcess:
    """Kill the client's member, wait until the client has attached to another, and return the killed one."""
    home = next(member for member in group.alive if member.name == client.home)
    home.kill()
    until(lambda: client.home not in (None, home.name), "the client to attach to another member")
    return home


@pytest.mark.slow
@pytest.mark.parametrize("ttl", [20.0], indirect=True)
def test_a_hold_survives_killed_members_and_a_paused_leader(
    group: Group, make: Callable[[str], PartitionableClient]
) -> None:
    client = make("client")
    hold = client.lock("lock").acquire(timeout=MAX_WAIT)
    assert hold is not None
    token = hold.token
    for _ in range(3):
        home = kill_attached_member(group, client)
        assert hold.held() and hold.token == token
        home.start()
    leader = group.leader()
    leader.pause()
    until(lambda: client.cluster.leader() not in (None, leader.name), "another leader")
    await_renewal(hold)
    leader.resume()
    assert hold.held(), "a change of leader cost the session"
    assert client.check_sequencer(hold.sequencer, timeout=MAX_WAIT)


@pytest.fixture
def make(group: Group, ttl: float) -> Iterator[Callable[[str], PartitionableClient]]:
    made: list[PartitionableClient] = []
    options = coord.Options(**{**OPTIONS, "session_ttl": ttl}, default_timeout=MAX_WAIT)

    def make(name: str) -> PartitionableClient:
        made.append(PartitionableClient(list(group.peers.values()), name=name, options=options, group="coord"))
        made[-1].start()
        return made[-1]

    yield make
    for client in made:
        client.stop()
