"""Defines how a new group takes over the state of an old one, and turns a stopped member into such a group.

All sessions have ended, so no lock is held. Fencing tokens and revisions are above all that the old group issued. The
group number is new, so that no member of the old group is ever mistaken for a member of the new one.

What must not live here: writing to a data directory (`coord.storage.offline`).
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from hashlib import sha256

from coord.backup.survey import Survey
from coord.control.errors import CommandError
from coord.machine import commands
from coord.machine.config_store import ConfigStore
from coord.machine.roster import Roster, Seat
from coord.machine.state_machine import Machine
from coord.machine.state_snapshot import Cut, read_state
from coord.member.epoch import founding_epoch
from coord.raft.membership import FIRST_PROTOCOL, Membership, membership_of
from coord.raft.messages import SnapshotMeta
from coord.storage.offline import Stopped

#: The log of a new group begins this many entries above the last known entry of the old one. That must be more than the
#: old group can have written since: clients know those revisions, so they must not be given again.
LEAP = 1 << 30
_ROSTER_LEAP = 10_000


def mint() -> int:
    """64 random bits, never 0."""
    return random.SystemRandom().getrandbits(64) or 1


@dataclass(slots=True)
class NewGroup:
    """What a new group begins with."""

    meta: SnapshotMeta
    #: Name of its one member.
    name: str
    epoch: int
    #: Index of the last entry of the old group that it has.
    before: int


def force_new_group(stopped: Stopped, found: Survey, group_number: int, set_epoch: bytes) -> NewGroup:
    """Replace the data in `stopped` by that of a new group with this one member. See `begin_anew` for `set_epoch`."""
    replayed = found.replayed
    known = replayed.membership
    address, version = "", FIRST_PROTOCOL
    if known is not None:
        version = known.protocol
        if found.name in known.members:
            address = known.members[found.name].address
    # The member sets its own incarnation when it first leads, and then also stores the group number.
    membership = replace(membership_of({found.name: address}), group_number=group_number, protocol=version)
    before = replayed.index
    if found.has_registers:
        # Above all that the old group may have reached. Since epoch 0, so the member keeps what it has accepted.
        roster = replayed.machine.roster
        seat = Seat(roster.last_number + _ROSTER_LEAP, found.name, stopped.identity.incarnation, 0)
        replayed.machine.roster = Roster(roster.epoch + _ROSTER_LEAP, (seat,), (seat.number,), (), seat.number)
    cut = begin_anew(replayed.machine, stopped.hard_state.term, LEAP, set_epoch)
    meta = describe(cut, stopped.hard_state.term, membership)
    stopped.take_over(meta, cut.chunks())
    return NewGroup(meta, found.name, replayed.machine.epoch, before)


def next_epoch(epoch: int) -> int:
    """The epoch of a group that succeeds one with `epoch`: above that epoch, and above those of all groups founded in
    earlier minutes. CommandError if there is none left, which only a wrong clock can cause."""
    following = max(epoch + 1, founding_epoch() + 1)
    if following > commands.EPOCH_MAX:
        raise CommandError(
            f"no token of a new group could be above those of epoch {epoch}: there are only {commands.EPOCH_MAX}; is "
            "this machine's clock right?"
        )
    return following


def begin_anew(machine: Machine, term: int, leap: int, set_epoch: bytes) -> Cut:
    """The state that a new group takes over from an old one, whose last state `machine` has: `leap` entries later, with
    the higher epoch of the command `set_epoch`, and with every session ended.

    Ordinary commands of the log make it, so the result is the same on every machine: sessions expire, their ephemeral
    keys are deleted, and a lock that was held stays closed for its lock-delay, as its holder may still be at work.
    """
    machine.transactions.id_prefix = 0  # the old group's transactions must not pass for the new group's
    index, time, old_epoch = machine.applied_index + leap, machine.time, machine.epoch
    machine.skip(index, time)
    for payload in _commands_to_begin(machine, term, set_epoch):
        index += 1
        machine.apply(index, term, time, payload)
    assert not machine.sessions and machine.epoch > old_epoch
    state = read_state(machine.cut().chunks())
    # The new group does not know the changes before this index. The store begins here, so that a watch from an older
    # revision fails with Compacted instead of waiting.
    store = ConfigStore(state.index, state.store.view()[1])
    return Cut(replace(state, store=store))


def _commands_to_begin(machine: Machine, term: int, set_epoch: bytes) -> Iterator[bytes]:
    yield set_epoch
    for session in sorted(machine.sessions):
        yield commands.expire_session(session, term)


def describe(cut: Cut, term: int, membership: Membership) -> SnapshotMeta:
    """The description of `cut` as the snapshot with which a group of this membership begins."""
    digest, size = sha256(), 0
    for chunk in cut.chunks():
        digest.update(chunk)
        size += len(chunk)
    return SnapshotMeta(
        index=cut.index,
        term=term,
        time=cut.time,
        membership=membership,
        membership_index=cut.index,
        size=size,
        sha256=digest.digest(),
        state_hash=cut.state_hash,
    )
