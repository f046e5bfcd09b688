"""Target `core`: in any state, the Raft core ignores a message, processes it, or halts.

The bytes drive `pure.raft.forger`, which picks values close to the valid ones. Each message is encoded
and decoded first, so the core sees only what a decoder accepts, and each response must be encodable. Finally the member
restarts from its disk.
"""

import struct
from dataclasses import replace

from coord._consensus.raft.membership import CHANGES, MemberChange, MemberRecord, Membership, placeholder_of
from coord._consensus.raft.messages import Command, Send, SendSnapshot, SnapshotMeta, StoreSnapshot
from coord._consensus.raft.settings import RaftSettings
from coord._consensus.wire import peer_codec
from coord._consensus.wire.frame import BadFrame, Identity
from coord._consensus.wire.version import NEWEST
from pure.fuzz.chooser import Chooser
from pure.raft.forger import EVENTS, Forger, Target, befall, check

_GROUP = 77
_ME = Identity("a", 1, _GROUP)
_TIGHT = RaftSettings(
    lease_reads=True,
    max_inflight_messages=1,
    max_append_bytes=1,
    max_uncommitted_bytes=200,
    snapshot_bytes_per_second=9,
)
_USUAL = RaftSettings()
_STEPS_MAX = 60
_PLACEHOLDERS = (placeholder_of("b", 98), placeholder_of("c", 5))
_NO_NAMES = ("b c", "~", "é", "", "n" * 254, " 0000000000000001")


def seeds() -> list[bytes]:
    """Return varied byte patterns. The fuzzer keeps those that reach new code."""
    return [bytes((start + step * at) % 256 for at in range(120)) for start in (0, 5, 40) for step in (0, 1, 7, 31, 90)]


def run(data: bytes) -> None:
    chooser = Chooser(data)
    names = ("abc", "ab", "abcd", "a")[chooser.byte() % 4]
    settings = _TIGHT if chooser.byte() % 2 else _USUAL
    member = _Member(chooser, names, settings)
    core, forger = member.core, _Forger(chooser, member.core)
    if chooser.byte() % 2:
        member.stand()
    for _ in range(_STEPS_MAX):
        if chooser.left <= 0 or core.halted:
            break
        term, commit = core.term, core.commit
        what = chooser.byte()
        if what < 40:
            befall(member, EVENTS[what % len(EVENTS)])
        elif what < 50:
            core.change_members(member.now, forger.change())
            member.work()
        else:
            liar = core.leader if core.leader not in (None, "a") and what < 200 else "bcd"[what % 3]
            _tell(member, liar or "b", forger, odd=what == 255)
        check(member, term, commit)
        assert core.halted or core.deadline() > float("-inf")
        core.awaits_disk()
        for send in member.outbox:
            peer_codec.encode(_ME, send.to, send.message)
        member.outbox.clear()
    member.hold_disk = False
    member.sync()
    check(Target("a", names, settings, disk=member.disk, now=member.now), 0, 0)


def _tell(member: Target, sender: str, forger: _Forger, *, odd: bool) -> None:
    message = forger.message()
    try:
        frame = peer_codec.encode(Identity(sender, 1, _GROUP), "a", message, version=NEWEST)
        message = peer_codec.decode(frame, _ME).message
    except struct.error, BadFrame:
        return
    befall(member, (sender, message, 0 if odd else 1))


class _Member(Target):
    """A member that sometimes fails to read or store a snapshot."""

    def __init__(self, chooser: Chooser, names: str, settings: RaftSettings) -> None:
        self._chooser = chooser
        super().__init__("a", names, settings)

    def _perform(self, command: Command, sent: list[Send]) -> None:
        if isinstance(command, SendSnapshot) and self._chooser.byte() > 200:
            self.core.snapshot_unreadable(self.now, command.to, command.index)
        else:
            super()._perform(command, sent)

    def _store(self, command: StoreSnapshot) -> None:
        what = self._chooser.byte()
        if what > 200:
            self.core.snapshot_failed(self.now, command.meta.index, doubted=what > 220)
        else:
            super()._store(command)


class _Forger(Forger):
    """Also generates invalid memberships, and transitional ones with outgoing or placeholder voters."""

    rng: Chooser

    def change(self) -> MemberChange:
        rng = self.rng
        index = self.core.history.latest_index - (rng.byte() > 240)
        flags = rng.byte()
        return MemberChange(rng.choice(CHANGES), rng.choice("abcde"), index, "ipc://x", flags % 2 == 1, flags < 128)

    def membership(self) -> Membership:
        rng = self.rng
        if rng.byte() < 80:
            return super().membership()
        flags = rng.byte()
        members = {name: MemberRecord("ipc://x", *self._record()) for name in "abcde" if rng.byte() < 180}
        if flags & 15 == 15:
            members[rng.choice(_NO_NAMES)] = MemberRecord("ipc://x")
        ids = (*"abcd", *_PLACEHOLDERS, *(_NO_NAMES if flags & 16 else ()))
        outgoing = tuple(dict.fromkeys(rng.choice(ids) for _ in range(rng.byte() % 4)))
        placeholders = tuple(dict.fromkeys(rng.choice(_PLACEHOLDERS) for _ in range(flags >> 6)))
        return Membership(members, rng.byte() % 3, outgoing, placeholders, rng.choice((1, 1, 1, 2, 255)))

    def _record(self) -> tuple[int, bool, bool, bool, int]:
        """Incarnation, voter, promote, leaving, protocol."""
        flags = self.rng.byte()
        voter = flags % 4 > 0
        return (0, 97, 98, 99, 5)[flags % 5], voter, not voter and flags & 8 == 8, flags & 112 == 112, flags % 3

    def meta(self) -> SnapshotMeta:
        return replace(super().meta(), sha256=bytes(32))
