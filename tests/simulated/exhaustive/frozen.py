"""Converts a member, which is a real `Core` and its disk, to nested tuples (`freeze`) and back (`thaw`).

Equal members give equal tuples, so the search visits each only once. A thawed member is a copy, so inputs can be tried
on it without side effects. Every field of a core is either in the tuple, derived from it, asserted to be constant, or a
timestamp. `KNOWN_FIELDS` lists the fields, and a test compares that list with the classes. A new field of the core
fails that test until it is handled here.

The frozen form abstracts from three things:

- *Time.* A frozen core has no timestamps. After thawing, every recorded event appears to have just happened. Each input
  arrives either immediately or "late", which means after every timeout. Whether a timer has expired is thus a free
  choice at each input, which allows more behaviours than a real clock does. All batches have the cluster time 0.
- *Randomness.* Every election timeout is the shortest, because a late input exceeds all of them anyway. A follower's
  first read number grows by 1000 with each restart. It is random in production, but only has to differ.
- *Order.* The messages of one iteration are unordered, because the network does not keep their order either.
"""

import math
from collections import deque
from functools import cache
from typing import Any, NamedTuple

from coord._consensus.raft.batch import MEMBERSHIP as MEMBERSHIP_KIND
from coord._consensus.raft.batch import Batch, encode_entry, make_batch
from coord._consensus.raft.commit_notices import Notices
from coord._consensus.raft.core import Core, InitialState
from coord._consensus.raft.election_state import ElectionState
from coord._consensus.raft.leader_state import LeaderState
from coord._consensus.raft.membership import MemberRecord, Membership, read_membership
from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    LeaderPersisted,
    Message,
    Persist,
    ReadRequest,
    ReadResponse,
    Send,
    TimeoutNow,
    TransferRefused,
    Unknown,
    VoteRequest,
    VoteResponse,
)
from coord._consensus.raft.pending_writes import PendingWrites
from coord._consensus.raft.progress import Progress
from coord._consensus.raft.read_index import Reader
from coord._consensus.raft.roles import CANDIDATE, LEADER, PRE_CANDIDATE
from coord._consensus.raft.settings import RaftSettings
from coord._consensus.raft.state import on_membership_committed
from coord._consensus.raft.transfers import Transfer
from coord._consensus.wire.version import NEWEST

NAMES = ("a", "b", "c")
#: The current time of every thawed core.
NOW = 1000.0
#: Longer than every timeout.
LATE = 10.0
#: A follower's first read number grows by this much with each restart.
READ_IDS_PER_START = 1000
#: The initial membership. It has every incarnation, so a leader's first entry is a no-op.
MEMBERSHIP = Membership(
    {name: MemberRecord(f"ipc://{name}", position) for position, name in enumerate(NAMES, 1)}, 7, protocol=NEWEST
)
INCARNATIONS = {name: record.incarnation for name, record in MEMBERSHIP.members.items()}

#: (kind, term, first, count). A membership entry has its payload in place of the kind.
FrozenBatch = tuple[int | bytes, int, int, int]
FrozenLog = tuple[FrozenBatch, ...]
#: (class, field, ...)
FrozenMessage = tuple[Any, ...]
#: (recipient, message)
FrozenSend = tuple[str, FrozenMessage]


class FrozenPersist(NamedTuple):
    """A write that is not durable yet. `current` means that the log has not been truncated since."""

    hard_state: tuple[int, str] | None
    truncate_from: int | None
    batches: FrozenLog
    commit: int
    responses: frozenset[FrozenSend]
    current: bool
    last_index: int


class FrozenProgress(NamedTuple):
    """A leader's view of one follower."""

    state: str
    match: int
    next: int
    paused: bool
    probe_round: int
    probe_sent: int
    inflight: tuple[tuple[int, int, int], ...]
    inflight_bytes: int
    sent_commit: int
    sent_round: int
    acked_round: int
    round_target: int
    caught_up: bool
    declined: int


class FrozenReign(NamedTuple):
    """What only a leader has."""

    term_start: int
    rounds: int
    progress: frozenset[tuple[str, FrozenProgress]]
    parked: tuple[Reader, ...]
    gathering: tuple[Reader, ...]
    confirming: tuple[tuple[int, int, tuple[Reader, ...]], ...]
    #: (log index, sender) of uncommitted proposals of followers.
    forwarded: tuple[tuple[int, str], ...]
    announced: int
    #: The removed members that have yet to be notified.
    removed: frozenset[str]
    #: (target, notified) of a leadership transfer.
    transfer: tuple[str, bool] | None


class FrozenCore(NamedTuple):
    """All state that a core keeps between two iterations and that affects its behaviour."""

    term: int
    vote: str
    role: str
    leader: str | None
    log: FrozenLog
    persisted: int
    commit: int
    granted: frozenset[str]
    refused: frozenset[str]
    verified: int
    leader_persisted: int
    answered_round: int
    reign: FrozenReign | None
    #: (number, gathering, asked)
    forwarded: tuple[int, tuple[int, ...], tuple[tuple[int, tuple[int, ...]], ...]]
    saved: tuple[int, str]
    in_flight: tuple[FrozenPersist, ...]
    provisional_senders: frozenset[str]
    #: It has stopped after its removal.
    halted: bool


class FrozenDisk(NamedTuple):
    """What is durable."""

    hard_state: tuple[int, str]
    log: FrozenLog
    commit: int


class Local(NamedTuple):
    """One member."""

    name: str
    core: FrozenCore
    disk: FrozenDisk


#: Every field of these classes. Listing a field confirms that this module accounts for it.
KNOWN_FIELDS: dict[type, set[str]] = {
    Core: {
        *("name", "incarnation", "settings", "rng", "now", "damage", "term", "vote", "role", "leader", "snapshot"),
        *("older_snapshot", "log", "commit", "handed", "applied", "history", "membership_committed", "seen", "gone"),
        *("leading", "election", "writes", "refusing", "forwarded", "clock_base", "led_since", "belonged"),
        *("chunk_throttle", "provisional_senders", "removed", "max_versions", "sender_incarnation", "paused_seconds"),
        *("verified", "answered_round", "pull", "leader_contact", "leader_persisted", "lone", "_out", "output_ready"),
        *("_reported_role", "reason", "halted", "membership", "withdrawn", "windows", "served"),
    },
    LeaderState: {
        *("term_start", "heartbeat_due", "progress", "notices", "rounds", "reads", "proposed", "lease_not_before"),
        *("lease_after_index", "transfer_state", "transfer_failure", "stall_handled", "woke_at", "requested_changes"),
        *("removed_members", "awaited", "unacknowledged", "announced", "append_due", "proposed_bytes"),
    },
    ElectionState: {
        *("due", "granted", "refused", "attempts", "vetoes", "needed", "fast_rounds", "peer_status", "expect"),
        "is_suspended",
        "wait_for_all_until",
    },
    PendingWrites: {"reset", "truncate", "appended", "deferred_sends", "saved", "seq", "in_flight"},
    Progress: {
        *FrozenProgress._fields,
        *(
            "contact",
            "deferred_to",
            "deferred_until",
            "spared_round",
            "disk_slow",
            "is_throttled",
            "received",
            "snapshot_index",
            "offered_at",
            "round_started_at",
            "round_trip",
            "leave_by",
        ),
    },
}
KNOWN_PARTS = {
    "log": {"base", "base_term", "base_time", "_batches", "_firsts", "bytes", "persisted", "epoch"}
    | {"last_index", "last_term", "last_time"},
    "rounds": {"newest", "_numbers", "_times"},
    "reads": {"_parked", "gathering", "confirming"},
    "forwarded": {"number", "_gathering", "_requested", "requested_at"},
    "history": {"_entries", "latest", "latest_index"},
}


class FixedChance:
    """A deterministic replacement for the core's random source."""

    def __init__(self, number: int) -> None:
        self._number = number

    def uniform(self, low: float, high: float) -> float:
        return low

    def getrandbits(self, bits: int) -> int:
        return self._number


# ---------------------------------------------------------------------------------------------------------------------
# Batches and messages.


@cache
def thaw_batch(frozen: FrozenBatch) -> Batch:
    kind, term, first, count = frozen
    if isinstance(kind, bytes):
        return make_batch(MEMBERSHIP_KIND, term, first, 0, [encode_entry(kind)], 1)
    return make_batch(kind, term, first, 0, [encode_entry(b"")] * count, count)


def freeze_log(batches: list[Batch]) -> FrozenLog:
    return tuple((_kind_of(batch), batch.term, batch.first, batch.last - batch.first + 1) for batch in batches)


def _kind_of(batch: Batch) -> int | bytes:
    return bytes(next(batch.payloads())) if batch.kind == MEMBERSHIP_KIND else batch.kind


@cache
def membership_at(log: FrozenLog, index: int) -> Membership:
    """Return the membership that is in effect at `index`."""
    payloads = [kind for kind, _, first, _ in log if isinstance(kind, bytes) and first <= index]
    return read_membership(payloads[-1]) if payloads else MEMBERSHIP


def thaw_log(frozen: FrozenLog) -> list[Batch]:
    return [thaw_batch(batch) for batch in frozen]


def freeze_message(message: Message) -> FrozenMessage:
    kind = type(message)
    if isinstance(message, Append):
        fields = (message.term, message.prev_index, message.prev_term, message.commit, message.round)
        return (kind, *fields, freeze_log(message.batches))
    assert kind in _FIELDS, f"not in the scope of this search: {message!r}"
    return (kind, *(getattr(message, field) for field in _FIELDS[kind]))


def thaw_message(frozen: FrozenMessage) -> Message:
    kind, *fields = frozen
    if kind is Append:
        term, index, of_term, commit, number, batches = fields
        return Append(term, index, of_term, commit, number, thaw_log(batches))
    message: Message = kind(*fields)
    return message


_FIELDS = {
    kind: tuple(kind.__dataclass_fields__)
    for kind in (
        *(VoteRequest, VoteResponse, AppendResponse, Heartbeat, HeartbeatResponse),
        *(LeaderPersisted, ReadRequest, ReadResponse, TimeoutNow, TransferRefused, Unknown),
    )
}


# ---------------------------------------------------------------------------------------------------------------------
# Cores.


def freeze(core: Core, disk: FrozenDisk) -> Local:
    """Return the frozen form of `core`, which must be between two iterations, and of its disk."""
    _check_constants(core)
    electing = core.role in (PRE_CANDIDATE, CANDIDATE)
    forwarded = core.forwarded
    asked = tuple((number, tuple(readers)) for number, readers in forwarded._requested)
    frozen = FrozenCore(
        core.term,
        core.vote,
        core.role,
        core.leader,
        freeze_log(core.log._batches),
        core.log.persisted,
        core.commit,
        # Votes matter only during a campaign, and each election resets them.
        frozenset(core.election.granted) if electing else frozenset(),
        frozenset(core.election.refused) if electing else frozenset(),
        core.verified,
        core.leader_persisted,
        core.answered_round,
        _freeze_reign(core) if core.role == LEADER else None,
        (forwarded.number, tuple(forwarded._gathering), asked),
        (core.writes.saved.term, core.writes.saved.vote),
        tuple(_freeze_persist(core, *waiting) for waiting in core.writes.in_flight),
        frozenset(core.provisional_senders),
        bool(core.halted),
    )
    return Local(core.name, frozen, disk)


def _check_constants(core: Core) -> None:
    """Assert that the state which the frozen form omits is unused. Otherwise freezing would lose it."""
    log = core.log
    unused = (
        core.seen,
        core.gone,
        core.refusing,
        core.election.fast_rounds,
        core.election.vetoes,
        core.pull,
    )
    changing = (core.chunk_throttle.waiting, core.election.expect, core.election.needed)
    assert not any(unused + changing), f"not in the scope of this search: {unused}, {changing}"
    assert core.snapshot is None and core.older_snapshot is None and log.base == 0, "a snapshot"
    assert core.membership_committed == core.history.at(core.commit)[0], "not between two iterations"
    assert not core.damage and not core.withdrawn, "damage"
    assert not core.election.is_suspended, "only elastic groups suspend campaigns"
    assert core.handed == core.applied == core.commit, "not between two iterations"
    pending = (core._out, core.writes.reset, core.writes.truncate, core.writes.appended, core.writes.deferred_sends)
    assert not any(pending), f"not between two iterations: {pending}"
    if core.leading is not None:
        _check_leader_constants(core.leading)


def _check_leader_constants(leading: LeaderState) -> None:
    unused = (leading.proposed, leading.awaited, leading.requested_changes)
    assert not any(unused), f"not in the scope of this search: {unused}"
    for progress in leading.progress.values():
        assert not progress.disk_slow and not progress.snapshot_index, "a slow disk or a snapshot"


def _freeze_persist(core: Core, persist: Persist, made: float, epoch: int, last_index: int) -> FrozenPersist:
    assert persist.reset is None, "a snapshot"
    state = persist.hard_state
    responses = frozenset((send.to, freeze_message(send.message)) for send in persist.responses)
    return FrozenPersist(
        None if state is None else (state.term, state.vote),
        persist.truncate_from,
        freeze_log(persist.batches),
        persist.commit,
        responses,
        epoch == core.log.epoch,
        last_index,
    )


def _freeze_reign(core: Core) -> FrozenReign:
    transfer = core.leading.transfer_state
    return FrozenReign(
        core.leading.term_start,
        core.leading.rounds.newest,
        frozenset((name, _freeze_progress(progress)) for name, progress in core.leading.progress.items()),
        tuple(core.leading.reads._parked),
        tuple(core.leading.reads.gathering),
        tuple((number, index, tuple(readers)) for number, index, readers in core.leading.reads.confirming),
        tuple(core.leading.notices.forwarded),
        core.leading.announced,
        frozenset(core.leading.removed_members),
        transfer and (transfer.target, transfer.notified),
    )


def _freeze_progress(progress: Progress) -> FrozenProgress:
    values = {name: getattr(progress, name) for name in FrozenProgress._fields}
    return FrozenProgress(**{**values, "inflight": tuple(progress.inflight)})


def thaw(local: Local, settings: RaftSettings) -> Core:
    """Return a live core in the state `local`. This reverses `freeze`."""
    frozen = local.core
    number, gathering, asked = frozen.forwarded
    core = start(local.name, FrozenDisk(frozen.saved, frozen.log, frozen.commit), settings, number)
    core.term, core.vote, core.role, core.leader = frozen.term, frozen.vote, frozen.role, frozen.leader
    core.log.persisted, core.log.epoch = frozen.persisted, 1
    core.handed = core.applied = core.commit = frozen.commit
    core.election.granted, core.election.refused = set(frozen.granted), set(frozen.refused)
    core.verified, core.answered_round = frozen.verified, frozen.answered_round
    core.leader_persisted = frozen.leader_persisted
    core.forwarded._gathering = list(gathering)
    core.forwarded._requested = deque((number, list(readers)) for number, readers in asked)
    core._reported_role = (frozen.role, frozen.term, frozen.leader)
    for seq, persist in enumerate(frozen.in_flight, start=1):
        core.writes.in_flight.append((_thaw_persist(seq, persist), NOW, int(persist.current), persist.last_index))
    core.writes.seq = len(frozen.in_flight)
    core.provisional_senders = {name: INCARNATIONS[name] for name in sorted(frozen.provisional_senders)}
    core.halted = core.removed if frozen.halted else ""
    core.output_ready = True  # nothing is left to take between two iterations
    if frozen.reign is not None:
        _thaw_reign(core, frozen.reign)
    forget_times(core)
    return core


def start(name: str, disk: FrozenDisk, settings: RaftSettings, number: int = 0) -> Core:
    """Return the core of a process that starts from `disk`."""
    begin = InitialState(MEMBERSHIP, 0, HardState(*disk.hard_state), None, thaw_log(disk.log), disk.commit)
    core = Core(name, INCARNATIONS[name], settings, FixedChance(number), begin, NOW)
    # A restart applies the committed entries again, which has no visible effect.
    core.handed = core.applied = core.commit
    for index, membership in core.history.between(0, core.commit):
        core.membership_committed = index
        on_membership_committed(core, index, membership)
    return core


def _thaw_persist(seq: int, frozen: FrozenPersist) -> Persist:
    state = None if frozen.hard_state is None else HardState(*frozen.hard_state)
    responses = [Send(to, thaw_message(message)) for to, message in sorted(frozen.responses, key=repr)]
    batches = thaw_log(frozen.batches)
    return Persist(seq, state, None, frozen.truncate_from, batches, frozen.commit, responses)


def _thaw_reign(core: Core, reign: FrozenReign) -> None:
    core.leading = LeaderState(
        term_start=reign.term_start,
        heartbeat_due=NOW,
        progress={},
        notices=Notices(core.settings.commit_pause),
        lease_not_before=0.0,
        announced=reign.announced,
        removed_members={name: INCARNATIONS[name] for name in sorted(reign.removed)},
    )
    if reign.transfer is not None:
        core.leading.transfer_state = Transfer(reign.transfer[0], NOW)
        core.leading.transfer_state.notified = reign.transfer[1]
    core.leading.notices.forwarded.extend(reign.forwarded)
    for name, frozen in sorted(reign.progress):
        core.leading.progress[name] = progress = Progress(frozen.next, NOW)
        for field, value in frozen._asdict().items():
            setattr(progress, field, value)
        progress.inflight = deque(frozen.inflight)
    for _ in range(reign.rounds):
        core.leading.rounds.begin(NOW)
    core.leading.reads._parked, core.leading.reads.gathering = list(reign.parked), list(reign.gathering)
    core.leading.reads.confirming = deque((number, index, list(readers)) for number, index, readers in reign.confirming)


def forget_times(core: Core) -> None:
    """Set the core's clock, and all timestamps that it has recorded, to `NOW`."""
    core.now = core.leader_contact = core.led_since = core.forwarded.requested_at = NOW
    # A majority may bootstrap the group immediately.
    core.election.wait_for_all_until = NOW
    core.clock_base = 0
    core.election.due = NOW + core.settings.election_timeout[0]
    if core.leading is not None:
        core.leading.heartbeat_due = NOW + core.settings.heartbeat
        core.leading.rounds._times = [NOW] * len(core.leading.rounds._times)
        core.leading.woke_at = -math.inf
        for name, progress in core.leading.progress.items():
            progress.contact = progress.round_started_at = NOW
            if name in core.leading.removed_members:
                progress.leave_by = NOW + core.settings.election_timeout[1]
        if core.leading.transfer_state is not None:
            core.leading.transfer_state.deadline = NOW + core.settings.election_timeout[0]
    core.writes.in_flight = deque((persist, NOW, epoch, last) for persist, _, epoch, last in core.writes.in_flight)


# ---------------------------------------------------------------------------------------------------------------------
# Renaming members.


def rename(value: Any, names: dict[str, str]) -> Any:
    """Return the frozen `value` with the members renamed. No other string in it may equal a member's name."""
    if isinstance(value, str):
        return names.get(value, value)
    if isinstance(value, tuple):
        changed = [rename(part, names) for part in value]
        return type(value)(*changed) if hasattr(value, "_fields") else tuple(changed)
    if isinstance(value, frozenset):
        return frozenset(rename(part, names) for part in value)
    return value


def swap_names(order: tuple[int, ...]) -> dict[str, str]:
    """Return the renaming for a permutation: the member at position `i` gets the name at position `order[i]`."""
    return {name: NAMES[place] for name, place in zip(NAMES, order, strict=True)}
