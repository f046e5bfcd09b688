"""Mutants of the Raft core, each with the scope in which the search must find it.

A mutant replaces some source text in a function. Applying it fails if that text no longer exists.
"""

from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from typing import Any

from coord._consensus.raft import election, follower, follower_commit, leader, membership_changes, quorum
from coord._consensus.raft.core import Core
from simulated.exhaustive.scope import INSTANT, REAL, SLOW, Scope, disk_of
from support.rewrite import Edit, rewritten


@dataclass(frozen=True)
class Mutant:
    name: str
    #: In `owner.name`, `old` becomes `new`: (owner, name, old, new).
    edits: tuple[tuple[Any, str, str, str], ...]
    scope: Scope
    #: The scope in which the user-visible harm appears, if it is not `scope`.
    harm_scope: Scope | None = None
    #: False if a small scope shows only the broken invariant, but no user-visible harm.
    harm: bool = True


def applied(mutant: Mutant) -> AbstractContextManager[None]:
    """Apply the mutant for the duration of the context."""
    return rewritten(Edit(*edit) for edit in mutant.edits)


#: The smallest scopes that catch most mutants.
_TWO_TERMS = Scope(terms=2, entries=1, pre_votes=INSTANT, disk_answers=INSTANT)
_CRASH = Scope(terms=1, entries=1, crashes=1, pre_votes=INSTANT, disk_answers=INSTANT)
_SLOW = Scope(terms=1, entries=1, pre_votes=INSTANT)
#: "a" leads and has committed its first entry.
_READS = Scope(
    terms=2,
    entries=0,
    rounds=2,
    reads=1,
    pre_votes=INSTANT,
    disk_answers=INSTANT,
    opening=("a stands", "a > b", "b > a", "a > b", "b > a"),
)
#: "b" has become a leader too, and the earlier response from "c" to "a" is still in flight.
TWO_LEAD = replace(
    _READS,
    old_messages=False,
    opening=(*_READS.opening, "a > c", "b stands", "b > c", "c > b", "b > c", "c > b"),
)
#: "a" leads, and both followers have acknowledged its first entry. They may now propose, and commit before it does.
FORWARDED = Scope(
    terms=1,
    entries=2,
    pre_votes=INSTANT,
    disk_answers=INSTANT,
    forwarded=True,
    old_messages=False,
    opening=("a stands", "a > b", "b > a", "a > b", "b > a", "a > c", "c > a", "a > b", "a > c"),
)
FORWARDED_SLOWLY = replace(
    FORWARDED,
    disk_answers=SLOW,
    opening=(
        *("a stands", "a syncs", "a > b", "b syncs", "b > a", "a syncs"),
        *("a > b", "b syncs", "b > a", "a > c", "c syncs", "c > a", "a > b", "a > c"),
    ),
)
#: "b" has committed its proposal, and "a" has not.
FOLLOWER_AHEAD = replace(FORWARDED, opening=(*FORWARDED.opening, "a serves b", "a > b"))
ROUND_TRIP = ("a > b", "b > a", "a > c", "c > a")
#: "a" leads three voters, and may change the membership once. Any member may campaign once.
CHANGING = replace(FORWARDED, terms=2, forwarded=False)
#: "c" has become a learner, and all members know it. It may be promoted again.
WITH_LEARNER = replace(
    CHANGING, entries=4, changes=("promote c",), opening=(*CHANGING.opening, "a starts demote c", *ROUND_TRIP * 3)
)
#: As in figure 8 of the paper: in term 1 only "a" got its entry, in term 2 only "b"; then both come back.
_FIGURE_8 = Scope(
    terms=4,
    entries=0,
    pre_votes=INSTANT,
    disk_answers=INSTANT,
    small_appends=True,
    disks=(disk_of(2, "", 1), disk_of(2, "b", 2), disk_of(2, "b")),
)

_SECOND_VOTE = (
    Core,
    "set_vote",
    'assert self.vote in ("", name), f"second vote in term {self.term}: {self.vote} then {name}"',
    "pass",
)

MUTANTS = [
    Mutant(
        "two votes in one term",
        (
            (
                election,
                "_may_vote_for",
                "# A repeated request from the same candidate is granted again (pitfall 11).\n"
                '        free = core.vote in ("", candidate(core, sender))',
                "free = True",
            ),
            _SECOND_VOTE,
        ),
        _CRASH,
    ),
    Mutant(
        "terms and votes are sent before they are durable",
        ((Core, "send", "if self.in_doubt():", "if False:"),),
        _CRASH,
    ),
    Mutant(
        "messages that must wait for the disk are sent immediately",
        ((Core, "send_when_durable", "self.writes.deferred_sends.append(", "self._out.append("),),
        _CRASH,
    ),
    Mutant(
        "entries are acknowledged before they are durable",
        ((follower, "_acknowledge", "core.send_when_durable(", "core.send("),),
        _SLOW,
        Scope(
            terms=2,
            entries=0,
            crashes=1,
            pre_votes=INSTANT,
            # The first entry of "a" is on its own disk, and "b" has received it.
            opening=("a stands", "a syncs", "a > b", "b syncs", "b > a", "a syncs", "a > b"),
        ),
    ),
    Mutant(
        "the leader counts its own unsynced entries",
        ((Core, "match", "return self.log.persisted if", "return self.log.last_index if"),),
        _SLOW,
        Scope(
            terms=2,
            entries=0,
            crashes=1,
            pre_votes=INSTANT,
            # "a" leads; its first entry is on the disk of "b", and not on its own.
            opening=("a stands", "a syncs", "a > b", "b syncs", "b > a", "a > b", "b syncs", "b > a"),
        ),
    ),
    Mutant(
        "entries of older terms are committed by counting",
        ((leader, "advance_commit", " or core.log.term_at(index) != core.term", ""),),
        _FIGURE_8,
    ),
    Mutant(
        "the log does not matter for a vote",
        ((election, "_may_vote_for", "return free and _up_to_date(core, message)", "return free"),),
        _TWO_TERMS,
    ),
    Mutant(
        "a conflicting tail is kept",
        ((follower, "_accept", "if log.term_at(batch.first) == batch.term:", "if batch.last <= log.last_index:"),),
        _TWO_TERMS,
    ),
    Mutant(
        "an acknowledgement names the end of the log",
        (
            (follower, "on_append", "batches[-1].last if batches else previous", "core.log.last_index"),
            # With hints, a matching append never precedes a conflicting one, so the first edit alone would be harmless.
            (leader, "_refused", "log.newest_not_above(message.hint_index, message.hint_term)", "log.base, 0"),
        ),
        Scope(
            terms=3,
            entries=0,
            pre_votes=INSTANT,
            disk_answers=INSTANT,
            small_appends=True,
            disks=(disk_of(2, "b", 1, 1, 1), disk_of(2, "b", 1, 2), disk_of(2, "b", 1)),
        ),
    ),
    Mutant(
        "one fewer is a majority",
        ((quorum, "majority", "count // 2 + 1", "max(1, count // 2)"),),
        _CRASH,
    ),
    Mutant(
        "the vote is forgotten on stepping down",
        ((Core, "become_follower", "self.change_role(", 'self.vote = ""; self.change_role('),),
        _CRASH,
        Scope(terms=1, entries=0, rounds=2, pre_votes=INSTANT, disk_answers=INSTANT),
    ),
    Mutant(
        "a heartbeat commits what the leader was not seen to share",
        ((follower, "on_heartbeat", "message.commit, core.verified)", "message.commit, core.log.last_index)"),),
        Scope(
            terms=2,
            entries=0,
            rounds=2,
            pre_votes=INSTANT,
            disk_answers=INSTANT,
            disks=(disk_of(1, "a", 1), disk_of(1, "a"), disk_of(1, "")),
        ),
    ),
    Mutant(
        "an older leader is followed",
        ((follower, "follow", "if term < core.term:\n        return False", "pass"),),
        _TWO_TERMS,
    ),
    Mutant(
        "votes of older terms count",
        (
            (
                election,
                "on_vote_response",
                "message.term == requested_term if message.granted",
                "True if message.granted",
            ),
        ),
        _TWO_TERMS,
    ),
    Mutant(
        "a granted pre-vote counts as a vote",
        (
            (
                election,
                "on_vote_response",
                "== (PRE_CANDIDATE if message.pre else CANDIDATE)",
                "in (PRE_CANDIDATE, CANDIDATE)",
            ),
            (
                election,
                "on_vote_response",
                "core.term + 1 if message.pre else",
                "core.term + 1 if core.role != CANDIDATE else",
            ),
        ),
        Scope(terms=1, entries=0, pre_votes=REAL, disk_answers=INSTANT),
    ),
    Mutant(
        "reads are confirmed by nobody",
        ((leader, "confirm_reads", "leading.reads.confirmed(confirmed,", "leading.reads.confirmed(newest,"),),
        TWO_LEAD,
    ),
    Mutant(
        "reads before the first commit of the term",
        ((leader, "add_read", "parked=not core.is_established_leader", "parked=False"),),
        # "b" has just been elected, and does not know that the first entry of "a" is committed.
        replace(_READS, opening=(*_READS.opening, "b stands", "b > a", "a > b")),
    ),
    Mutant(
        "reads use a round that was already sent",
        (
            (
                leader,
                "replicate_all",
                "leading.rounds.begin(core.now)",
                "leading.rounds.newest",
            ),
        ),
        TWO_LEAD,
    ),
    Mutant(
        "a sync begun before a truncation counts for what came after",
        ((Core, "persisted", "if epoch == self.log.epoch:", "if True:"),),
        Scope(
            terms=2,
            entries=0,
            crashes=1,
            pre_votes=INSTANT,
            opening=(
                # "a" leads, its first entry has reached "c", and is on nobody's disk.
                *("a stands", "a syncs", "a > b", "b syncs", "b > a", "a > c"),
                # "a" loses that entry, and campaigns again.
                *("a crashes", "a stands", "a syncs"),
            ),
        ),
        harm=False,
    ),
    Mutant(
        "a follower commits entries that its disk lacks",
        ((follower_commit, "advance", "core.log.persisted", "core.log.last_index"),),
        FORWARDED_SLOWLY,
        harm=False,
    ),
    Mutant(
        "the leader announces entries that its disk lacks",
        ((follower_commit, "announce", "(core.term, persisted)", "(core.term, core.log.last_index)"),),
        replace(FORWARDED_SLOWLY, entries=3),
        harm=False,
    ),
    Mutant(
        "reads miss what a follower has committed",
        ((leader, "replicate_all", "core.commit_bound", "core.commit"),),
        replace(FOLLOWER_AHEAD, rounds=2, reads=1),
    ),
    Mutant(
        "the reply to a request misses what a follower has committed",
        ((leader, "_needs_no_round", "core.commit_bound == core.commit", "True"),),
        replace(FOLLOWER_AHEAD, rounds=2, reads=1),
    ),
    Mutant(
        "a learner counts towards the commit quorum",
        ((leader, "advance_commit", "core.quorums", "(tuple(core.membership.members),)"),),
        replace(CHANGING, changes=("demote c",)),
        harm=False,
    ),
    Mutant(
        "a joint membership commits without the outgoing voters",
        ((leader, "advance_commit", "core.quorums", "core.quorums[:1]"),),
        WITH_LEARNER,
        harm=False,
    ),
    Mutant(
        "membership changes overlap, and commit without the outgoing voters",
        (
            (membership_changes, "begin", "index > core.commit or membership.outgoing", "False"),
            (leader, "advance_commit", "core.quorums", "core.quorums[:1]"),
        ),
        replace(CHANGING, entries=3, changes=("demote b", "demote c")),
    ),
]
