"""The bounds and the initial state of a search."""

from dataclasses import dataclass

from coord._consensus.raft.batch import COMMANDS, NOOP
from coord._consensus.raft.settings import RaftSettings
from simulated.exhaustive.frozen import NAMES, FrozenDisk, FrozenLog

#: How pre-votes are treated; see `Scope.pre_votes`.
REAL, FREE, INSTANT = "real", "free", "instant"
#: How slow the disks are; see `Scope.disk_answers`.
SLOW = "slow"


@dataclass(frozen=True)
class Scope:
    """The bounds of a search.

    Everything else is unbounded. Each message may be lost, or arrive any number of times, in any order and at any time.
    Any timer may expire, and any write may complete, at any time.
    """

    #: No member campaigns for a higher term than this.
    terms: int = 2
    #: No member proposes once the log is this long. A new leader still appends its first entry.
    entries: int = 1
    #: The total over all members.
    crashes: int = 0
    #: The rounds of one leader. The election starts the first, and each heartbeat or read starts another. At the limit,
    #: the leader sends no more heartbeats, and read requests to it are lost.
    rounds: int = 1
    reads: int = 0
    #: REAL: pre-votes are ordinary messages. FREE: a pre-candidate may win at any time, regardless of the other
    #: members. That allows more behaviours than reality, and is cheaper, because a pre-vote does not change the voter.
    #: INSTANT: like FREE, but within the same iteration, so no member remains a pre-candidate.
    pre_votes: str = FREE
    #: SLOW: writes complete at any time, and a crash loses any suffix of the pending writes. INSTANT: writes complete
    #: within the iteration, or the process crashes and loses that iteration's writes.
    disk_answers: str = SLOW
    #: Whether a voter may refuse because it has a live leader. That is like a lost request, so it finds few bugs.
    stickiness: bool = False
    #: One batch in each append, so that more events can occur between two batches.
    small_appends: bool = False
    #: Proposals come from followers, which may then commit them before the leader does.
    forwarded: bool = False
    #: The membership changes that a leader may start instead of taking a proposal, such as "remove c".
    changes: tuple[str, ...] = ()
    #: Two messages may also arrive within one iteration.
    joined: bool = False
    #: Whether messages still arrive if their term is older than the term on the recipient's disk. If not, they are
    #: always lost. That leaves far fewer states, all of which are still reachable.
    old_messages: bool = True
    #: Keep responses that can no longer have any effect. A test compares this with the default, which drops them.
    dead_letters: bool = False
    #: Check only for user-visible harm (two leaders in a term, lost entries, stale reads), and not for the broken
    #: invariants that cause it, such as a vote sent before it is durable. The traces are then longer.
    harm_only: bool = False
    #: The initial disks. They are empty by default.
    disks: tuple[FrozenDisk, ...] = (FrozenDisk((0, ""), (), 0),) * len(NAMES)
    #: Steps to run before the search, so that it starts deeper: "a stands" (campaigns), "a beats" (sends heartbeats),
    #: "a proposes", "a syncs" (all pending writes become durable), "a > b" (b receives all new messages from a), "a
    #: serves b" (a accepts a proposal from b), "a crashes" (and loses its unsynced writes), "a starts demote c" (a
    #: membership change).
    opening: tuple[str, ...] = ()

    def settings(self) -> RaftSettings:
        """Return the Raft settings. Disks never count as stalled, because a leader may step down at any time anyway."""
        small = 1 if self.small_appends else 1 << 20
        return RaftSettings(disk_stall_timeout=float("inf"), max_append_bytes=small, commit_pause=0.0, append_pause=0.0)

    def describe(self) -> str:
        parts = [f"{self.terms} terms", f"{self.entries} entries", f"{self.crashes} crashes", f"{self.rounds} rounds"]
        parts.append(f"{self.reads} reads")
        parts.append(f"pre-votes {self.pre_votes}, disks {self.disk_answers}")
        parts += [
            name for name in ("stickiness", "small_appends", "forwarded", "joined", "harm_only") if getattr(self, name)
        ]
        parts += self.changes
        if not self.old_messages:
            parts.append("old messages are lost")
        if len(set(self.disks)) > 1:
            parts.append("begins with " + " ".join(f"{d.hard_state}{[b[1] for b in d.log]}" for d in self.disks))
        if self.opening:
            parts.append("after " + "; ".join(self.opening))
        return ", ".join(parts)


def disk_of(term: int, vote: str, *terms: int) -> FrozenDisk:
    """A disk with this term and vote, and an entry of each of `terms`."""
    log: FrozenLog = tuple((COMMANDS if term else NOOP, term, index, 1) for index, term in enumerate(terms, start=1))
    return FrozenDisk((term, vote), log, 0)
