"""`coord recover --force-new-cluster`: makes a new group from one member that is left of another group.

This module also defines how a new group takes over the state of an old one, for `coord snapshot restore` as well. All
sessions have ended, so nobody holds a lock. Fencing tokens and revisions are above all that the old group gave. The
group number is new, so that no member of the old group is ever taken for a member of the new one.

What must not live here: changing a data directory (`coord.storage.offline`).
"""

from __future__ import annotations

import argparse
import os
import random
import sys
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from hashlib import blake2b, sha256

from coord.cli.control import data_dir_variable
from coord.cli.output import print_json, printable
from coord.control.errors import OK, USAGE, CommandError
from coord.errors import ConfigurationError, StorageError
from coord.machine import commands
from coord.machine.config_store import ConfigStore
from coord.machine.roster import Roster, Seat
from coord.machine.state_machine import Machine
from coord.machine.state_snapshot import Cut, State, read_state
from coord.member.epoch import founding_epoch
from coord.member.replay import Replayed
from coord.raft.batch import COMMANDS, encode_entry, make_batch
from coord.raft.membership import FIRST_PROTOCOL, Membership, membership_of
from coord.raft.messages import HardState, SnapshotMeta
from coord.storage.directory import StoredIdentity
from coord.storage.offline import Stopped, make_directory, open_stopped
from coord.wire import version as protocol

#: The log of a new group begins this many entries above the last known entry of the old one. That must be more than the
#: old group can have written since: clients know those revisions, so they must not be given again.
LEAP = 1 << 30
#: How many groups can be made from one file: the leaps of all of them must fit into the log index of a token.
ATTEMPTS_MAX = 99

_DESCRIPTION = """\
For a group whose majority is lost for good, disks and all. Turns the data directory of a member that is left, and
does not run, into that of a new group with this one member, which goes on with the data. What the lost members knew and
this one did not is gone, and nobody can say what that was. If a majority can be started again, start it: nothing is
lost then. If several members are left, take the one with the last entry of the highest term, and of these the one with
the most entries: ask each with --dry-run."""


_ROSTER_LEAP = 10_000


def add_parser(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = subparsers.add_parser(
        "recover",
        help="make a new group out of the one member that is left of another",
        description=_DESCRIPTION,
        epilog="exit code: 0 done; 1 the data is damaged, or in use; 2 there is no member's data, or not confirmed",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--force-new-cluster", action="store_true", help="confirm that you want a new group, with this member alone"
    )
    parser.add_argument(
        "-d", "--data-dir", metavar="DIR", help="the data directory of the stopped member (COORD_DATA_DIR)"
    )
    parser.add_argument(
        "--yes-i-know", metavar="GROUP", help="the name of the group, where there is no terminal to type it in"
    )
    parser.add_argument("--dry-run", action="store_true", help="only say what there is")
    backup = parser.add_mutually_exclusive_group()
    backup.add_argument("--backup", metavar="DIR", help="where to keep a copy; default: beside it, named after it")
    backup.add_argument("--no-backup", action="store_true", help="keep no copy of the directory as it was")
    parser.add_argument("-o", "--output", choices=("table", "json"), default="table", help="default: table")
    parser.set_defaults(func=recover)


def recover(args: argparse.Namespace) -> int:
    path = args.data_dir or data_dir_variable()
    if not path:
        raise CommandError("which member? give --data-dir DIR, or set COORD_DATA_DIR", USAGE)
    if not (args.force_new_cluster or args.dry_run):
        raise CommandError("say --force-new-cluster; or --dry-run, to see first what there is", USAGE)
    stopped = open_stopped(path, mint=mint)
    try:
        found = survey(stopped)
        _say(args, found.lines(), found.row())
        if not args.dry_run:
            _confirm(found.group, args.yes_i_know)
            copy = "" if args.no_backup else _keep_copy(stopped, args.backup)
            done = force_new_group(stopped, found, mint())
            _say(args, done.lines(copy), {**done.row(), "copy": copy or None})
    finally:
        stopped.close()
    return OK


def _say(args: argparse.Namespace, lines: Iterable[str], row: dict[str, object]) -> None:
    if args.output == "json":
        print_json(row)
    else:
        print("\n".join(lines), flush=True)


def _confirm(group: str, given: str | None) -> None:
    """Have the user type the group's name, so that nobody does this to the wrong group by mistake."""
    if given is None:
        if not sys.stdin.isatty():
            raise CommandError(
                f"nothing was changed: without a terminal, confirm with --yes-i-know and the group's name, {group!r}",
                USAGE,
            )
        print(f"Type the name of the group, {printable(group)}, to go on: ", end="", flush=True)
        given = sys.stdin.readline().rstrip("\n")
    if given != group:
        raise CommandError(f"nothing was changed: the group is {group!r}, not {given!r}", USAGE)


def _keep_copy(stopped: Stopped, path: str | None) -> str:
    if path is None:
        path, number = f"{stopped.path}.before-recovery", 1
        while os.path.lexists(path):
            number += 1
            path = f"{stopped.path}.before-recovery-{number}"
    stopped.copy_to(path)
    return path


# ---------------------------------------------------------------------------------------------------------------------
# What the remaining member has.


def replay(stopped: Stopped, through: int) -> Replayed:
    """Apply the snapshot and the log of a stopped member, up to the entry `through`. StorageError: its snapshot cannot
    be read. IdentityError: newer software wrote the data, and this one would misread it."""
    machine = Machine()
    done = Replayed(machine)
    snapshot = stopped.snapshot
    if snapshot is not None:
        try:
            machine.restore(stopped.content())
        except ValueError as error:
            raise StorageError(f"the snapshot in {stopped.path!r} cannot be restored: {error}") from error
        if (machine.applied_index, machine.state_hash) != (snapshot.index, snapshot.state_hash):
            raise StorageError(f"the snapshot in {stopped.path!r} holds another state than its description says")
        done = Replayed(machine, snapshot.index, snapshot.term, snapshot.membership, snapshot.membership_index)
    for batch in stopped.batches:
        if done.index < batch.last <= through:
            done.apply(batch)
    return done


@dataclass(slots=True)
class Survey:
    """What a stopped member has; all its entries count as committed."""

    path: str
    group: str
    name: str
    commit: int
    replayed: Replayed
    has_registers: bool = False

    def lines(self) -> list[str]:
        machine, index = self.replayed.machine, self.replayed.index
        lines = [
            f"{printable(self.path)}: member {self.name} of group {printable(self.group)}",
            f"its log ends with entry {index} of term {self.replayed.term}",
        ]
        if self.commit < index:
            lines.append(
                f"entries {self.commit + 1} to {index} it did not know to be committed: they are kept, as most likely "
                "they were; a write whose caller was told that its outcome is unknown may turn out to have happened"
            )
        lines += [
            f"whatever the lost members had beyond entry {index} is gone, acknowledged or not",
            f"it has {len(machine.store)} keys, {len(machine.sessions)} sessions, {len(machine.locks.copy().holds)} "
            "holds of locks; sessions and holds are to end, and ephemeral keys with them",
        ]
        if self.has_registers:
            lines.append(
                "registers and decisions are kept as this member has them: writes that it missed are gone, "
                "and a learner has none"
            )
        return lines

    def row(self) -> dict[str, object]:
        machine = self.replayed.machine
        return {
            "data_dir": self.path,
            "group": self.group,
            "name": self.name,
            "last_index": self.replayed.index,
            "last_term": self.replayed.term,
            "known_committed": self.commit,
            "keys": len(machine.store),
            "sessions": len(machine.sessions),
            "holds": len(machine.locks.copy().holds),
        }


def survey(stopped: Stopped) -> Survey:
    """Read what a stopped member has; changes nothing. ConfigurationError if it never was part of a running group."""
    identity, last = stopped.identity, stopped.last_index
    if not identity.group_number or not last:
        raise ConfigurationError(
            f"data_dir {stopped.path!r} never was part of a running group: there is nothing in it to recover; nothing "
            "was changed; give the directory of a member that was, or restore a saved snapshot"
        )
    replayed = replay(stopped, last)
    has_registers = stopped.has_registers or bool(replayed.machine.roster.epoch)
    return Survey(stopped.path, identity.group, identity.name, stopped.commit, replayed, has_registers)


# ---------------------------------------------------------------------------------------------------------------------
# A new group.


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

    def row(self) -> dict[str, object]:
        return {"recovered": self.name, "index": self.meta.index, "epoch": self.epoch, "last_index": self.before}

    def lines(self, copy: str) -> Iterator[str]:
        yield f"done: {self.name} is a group of one, with a new group number; tokens begin with epoch {self.epoch}"
        yield f"revisions go on above {self.meta.index}"
        if copy:
            yield f"the directory as it was is in {printable(copy)}; remove it once all is well"
        yield (
            "start the member as before; whatever comes back of the old group is refused: empty its directories, and "
            "add its members anew"
        )


def force_new_group(stopped: Stopped, found: Survey, group_number: int) -> NewGroup:
    """Replace the data in `stopped` by that of a new group with this one member."""
    replayed = found.replayed
    known = replayed.membership
    address, version = "", FIRST_PROTOCOL
    if known is not None:
        version = known.protocol
        if found.name in known.members:
            address = known.members[found.name].address
    # The member sets its own incarnation when it first leads, and then also stores the group number.
    membership = replace(membership_of({found.name: address}), group_number=group_number, protocol=version)
    epoch = next_epoch(replayed.machine.epoch)
    before = replayed.index
    if found.has_registers:
        # Above all that the old group may have reached. Since epoch 0, so the member keeps what it has accepted.
        roster = replayed.machine.roster
        seat = Seat(roster.last_number + _ROSTER_LEAP, found.name, stopped.identity.incarnation, 0)
        replayed.machine.roster = Roster(roster.epoch + _ROSTER_LEAP, (seat,), (seat.number,), (), seat.number)
    cut = begin_anew(replayed.machine, stopped.hard_state.term, LEAP, epoch)
    meta = describe(cut, stopped.hard_state.term, membership)
    stopped.take_over(meta, cut.chunks())
    return NewGroup(meta, found.name, epoch, before)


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


def begin_anew(machine: Machine, term: int, leap: int, epoch: int) -> Cut:
    """The state that a new group takes over from an old one, whose last state `machine` has: `leap` entries later, with
    the new `epoch`, and with every session ended.

    Ordinary commands of the log make it, so the result is the same on every machine: sessions expire, their ephemeral
    keys are deleted, and a lock that was held stays closed for its lock-delay, as its holder may still be at work.
    """
    machine.transactions.id_prefix = 0  # the old group's transactions must not pass for the new group's
    index, time = machine.applied_index + leap, machine.time
    machine.skip(index, time)
    for payload in _commands_to_begin(machine, term, epoch):
        index += 1
        machine.apply(index, term, time, payload)
    assert not machine.sessions and machine.epoch == epoch
    state = read_state(machine.cut().chunks())
    # The new group does not know the changes before this index. The store begins here, so that a watch from an older
    # revision fails with Compacted instead of waiting.
    store = ConfigStore(state.index, state.store.view()[1])
    return Cut(replace(state, store=store))


def _commands_to_begin(machine: Machine, term: int, epoch: int) -> Iterator[bytes]:
    yield commands.set_epoch(epoch)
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


@dataclass(slots=True)
class Founding:
    """A group that begins with a saved state. With several members, everything but `epoch` is the same wherever
    it is computed, so the members agree without any communication."""

    group: str
    meta: SnapshotMeta
    chunks: list[bytes]
    #: A member that is made now raises the epoch to this, if it is the first leader.
    epoch: int

    @property
    def _has_id_prefix(self) -> bool:
        return protocol.active("transaction id prefix", self.meta.membership.protocol)

    @property
    def has_unique_ids(self) -> bool:
        """Whether its transaction ids differ from those of another group with the same file, peers and attempt."""
        return self._has_id_prefix or len(self.meta.membership.members) == 1

    def row(self) -> dict[str, object]:
        return {
            "group": self.group,
            "group_number": f"{self.meta.membership.group_number:016x}",
            "index": self.meta.index,
            "epoch": self.epoch,
            "state_hash": f"{self.meta.state_hash:016x}",
        }

    def make(self, path: str, name: str, fingerprint: int) -> None:
        """Make the data directory of the member `name`; see `make_directory` for the errors.

        All members begin with the same snapshot. After it, each member's log has one entry of its own, not known to be
        committed, that raises the epoch to the minute in which its directory was made. The first leader's entry
        replaces those of the others. So tokens are above those of any group that was made from the same file in an
        earlier minute, even on a machine that knows nothing of this group. Each of these entries has its own term,
        below that of any election.

        Groups that are made from copies of one file can have the same group number. So a second entry has a random
        prefix for transaction ids, and again the first leader's entry counts.
        """
        meta, names = self.meta, sorted(self.meta.membership.members)
        entries = [encode_entry(commands.set_epoch(self.epoch))]
        if self._has_id_prefix:
            entries.append(encode_entry(commands.set_id_prefix(mint())))
        term = meta.term + 1 + names.index(name)
        identity = StoredIdentity(self.group, name, mint(), fingerprint, group_number=meta.membership.group_number)
        batch = make_batch(COMMANDS, term, meta.index + 1, meta.time, entries, len(entries))
        make_directory(path, identity, meta, self.chunks, HardState(meta.term + 1 + len(names)), [batch], mint=mint)


def found(
    digest: str, state: State, term: int, version: int, group: str, peers: Mapping[str, str], attempt: int
) -> Founding:
    """The new group that is the `attempt`th made from a saved file with this `digest`. `state`, `term` and `version`,
    the protocol version in force, come from the file. IdentityError: newer software wrote it."""
    protocol.check(version)
    machine = Machine()
    machine.install(state)
    machine.protocol = version
    machine.roster = Roster()  # a saved file has no registers
    epoch = machine.epoch + attempt
    if epoch > commands.EPOCH_MAX:
        raise CommandError(f"no token of a new group could be above those of epoch {machine.epoch}: there are no more")
    cut = begin_anew(machine, term + 1, attempt * LEAP, epoch)
    parts = [digest, group, str(attempt), *(f"{name}={peers[name]}" for name in sorted(peers))]
    framed = b"".join(len(part.encode()).to_bytes(4, "little") + part.encode() for part in parts)
    number = int.from_bytes(blake2b(framed, digest_size=8, person=b"coord restored").digest(), "little") or 1
    if len(peers) == 1:
        number = mint()  # no other member must arrive at the same number
    membership = replace(membership_of(peers), group_number=number, protocol=version)
    return Founding(group, describe(cut, term + 1, membership), list(cut.chunks()), next_epoch(epoch - 1))
