"""Replays the group's log to obtain the authoritative order of a lock's grants and releases."""

from collections.abc import Iterable
from dataclasses import dataclass

from coord._consensus.machine.lock_table import GONE, NEW_HOLD
from coord._consensus.machine.state_machine import Machine
from coord._consensus.raft.batch import COMMANDS, MEMBERSHIP, Batch
from coord._consensus.raft.membership import membership_in
from real.campaigns.locks.record import RequestId


@dataclass(slots=True)
class Grant:
    """One hold in the log."""

    request: RequestId
    owner: str
    token: int
    #: Index of the entry that granted it, and of the one that ended it; 0 while it is held.
    granted: int
    gone: int = 0
    #: The index of the request's entry if it had to wait, or 0 if it was granted immediately.
    asked: int = 0


@dataclass(slots=True)
class Truth:
    """All holds of one lock, in the order of the log."""

    grants: list[Grant]
    #: The hash of the final state, in the format that a member reports.
    state_hash: str
    #: The largest number of simultaneous holders.
    most: int
    entries: int


def replay(batches: Iterable[Batch], name: str) -> Truth:
    """Apply the log to an empty state. It must begin with entry 1."""
    machine, grants, most, entries = Machine(), [], 0, 0
    held: dict[RequestId, Grant] = {}
    for batch in batches:
        if batch.kind != COMMANDS:
            machine.skip(batch.last, batch.time)
            if batch.kind == MEMBERSHIP:
                machine.protocol = membership_in(batch).protocol
            continue
        for index, payload in enumerate(batch.payloads(), batch.first):
            queue = {(waiting.session, waiting.request): waiting.requested for waiting in machine.locks.queue(name)}
            machine.apply(index, batch.term, batch.time, payload)
            entries += 1
            for event in machine.take_lock_events():
                request = (event.session, event.request)
                if event.name != name:
                    continue
                if event.kind == NEW_HOLD:
                    hold = machine.locks.hold(*request)
                    # The hold would be None if one entry both granted and ended it, which would make the grant useless.
                    assert hold is not None, f"entry {index} grants {request}, and also ends that hold"
                    held[request] = Grant(request, hold.owner, hold.token, index, asked=queue.get(request, 0))
                    grants.append(held[request])
                elif event.kind == GONE and request in held:
                    held.pop(request).gone = index
                assert len(held) >= len(machine.locks.holders(name)) - 1
            most = max(most, len(machine.locks.holders(name)))
            assert set(held) == {(hold.session, hold.request) for hold in machine.locks.holders(name)}
        machine.take_changes()
        machine.take_session_events()
    return Truth(grants, f"{machine.state_hash:016x}", most, entries)
