"""Mutants of registers and three-phase commit, each with the scenario or random schedule that catches it."""

from coord._consensus.machine.roster import Roster
from coord._consensus.paxos import synod
from coord._consensus.paxos.acceptor import Acceptor
from coord._consensus.paxos.commit_protocol import CommitProtocol
from coord._consensus.paxos.context import PaxosContext
from coord._consensus.paxos.engine import Paxos
from coord._consensus.paxos.operations import RegisterState
from coord._consensus.paxos.proposer import Proposer
from coord._consensus.paxos.scans import Pages, Rescan
from simulated.paxos import scenarios
from simulated.paxos.checker import Violation
from simulated.paxos.schedules import registers, three_phase
from support.rewrite import Edit, rewritten

_OTHER_EPOCH = "epoch != context.roster.epoch"
#: The scenario or random schedule that catches each mutant, followed by the fields of its edits.
MUTANTS = {
    "an accept ignores the promise": (
        registers,
        synod,
        "accept",
        "< cell[fields.CELL_PROMISED]",
        "< cell[fields.CELL_ACCEPTED]",
    ),
    "an accept does not raise the promise": (
        scenarios.an_accept_comes_without_its_prepare,
        synod,
        "accept",
        "else offered",
        "else (cell[0], *offered[1:])",
    ),
    "a pre-promised ballot is reused": (
        registers,
        Proposer,
        "on_accepted",
        "key.request[fields.BALLOT], 0",
        "key.next_ballot or key.request[fields.BALLOT], 0",
        Proposer,
        "_begin",
        "key.next_ballot, None",
        "key.next_ballot, key.next_ballot",
    ),
    "ballots repeat after a restart": (scenarios.a_proposer_restarts, PaxosContext, "new_ballot", "self.start", "1"),
    "a promise leaves before the sync": (
        scenarios.an_acceptor_loses_power_after_its_promise,
        Acceptor,
        "on_prepare",
        "_context.reply(",
        "_context.send(",
    ),
    "an acceptance leaves before the sync": (registers, Acceptor, "on_accept", "context.reply(", "context.send("),
    "a read takes the newest of any majority": (
        registers,
        Proposer,
        "on_value",
        "== message[fields.BALLOT]",
        "<= message[fields.BALLOT]",
    ),
    "a repeated batch is applied again": (
        registers,
        RegisterState,
        "apply",
        "last is not None and last[1] == batch.id",
        "False",
    ),
    "an older batch is applied again": (registers, RegisterState, "apply", "last[1] > batch.id", "False"),
    "a tombstone is dropped after a majority": (
        scenarios.an_acceptor_misses_a_delete,
        Proposer,
        "_collect",
        "if not missing",
        "if True",
    ),
    "there is no floor": (
        scenarios.an_old_accept_comes_after_the_drop,
        Acceptor,
        "cell",
        "ballot_of(self.floor, 0, 0)",
        "ZERO",
    ),
    "the floor leaves the promise out": (
        scenarios.a_promise_is_older_than_the_drop,
        Acceptor,
        "on_drop",
        "parts_of(cell[fields.CELL_PROMISED])",
        "parts_of(cell[1])",
    ),
    "a retry ignores the floor": (
        scenarios.a_write_is_repeated_after_the_drop,
        RegisterState,
        "__init__",
        "(floor, ())",
        "(0, ())",
    ),
    "a retry ignores the birth": (
        scenarios.a_write_is_repeated_after_the_key_is_recreated,
        RegisterState,
        "notes",
        "self.birth",
        "0",
    ),
    "a forward counts as never sent": (
        scenarios.a_forward_comes_again_after_the_drop,
        Proposer,
        "_propose",
        "_full, False)",
        "_full, True)",
    ),
    "rounds ignore the epoch": (
        scenarios.a_key_is_made_behind_the_scan,
        Paxos,
        "receive",
        _OTHER_EPOCH,
        f"{_OTHER_EPOCH} and received[0][0] in (ROSTER, messages.SCAN)",
    ),
    "a scan does not fence": (
        scenarios.a_key_is_made_behind_the_scan,
        Paxos,
        "receive",
        _OTHER_EPOCH,
        f"{_OTHER_EPOCH} and received[0][0] not in (messages.SCAN, messages.KEYS)",
    ),
    "no joint quorums": (
        registers,
        Roster,
        "is_quorum",
        "is_majority(numbers, self.acceptors)",
        "is_majority(numbers, self.incoming or self.acceptors)",
    ),
    "no rescan": (registers, Rescan, "_on_page", "self.is_done = not keys", "self.is_done = True; return"),
    "a page goes beyond the shortest": (
        scenarios.acceptors_have_different_pages,
        Pages,
        "on_keys",
        "row[0] <= end",
        "True",
    ),
    "the floor is not handed on": (
        scenarios.all_acceptors_change_after_a_drop,
        Rescan,
        "_on_page",
        "floor > self._floor",
        "False",
    ),
    "an acceptor comes back with old values": (
        scenarios.a_member_becomes_an_acceptor_again,
        Paxos,
        "_take",
        "self.acceptor.clear()",
        "pass",
    ),
    "a snapshot lacks the cells": (registers, Paxos, "cut", "self.acceptor.cells.copy()", "{}"),
    "a site sends before the sync": (
        scenarios.a_site_loses_power_after_its_vote,
        CommitProtocol,
        "_send",
        "_context.reply(",
        "_context.send(",
    ),
    "a site forgets before all are done": (
        three_phase,
        CommitProtocol,
        "_when_decided",
        "not self._missing(record)",
        "self._context.me in record.done",
    ),
    "a site takes a forgotten transaction up again": (
        three_phase,
        CommitProtocol,
        "on_message",
        "order <= self._floors.get(participants[0], 0)",
        "False",
    ),
    "a coordinator gives up after its precommit": (
        three_phase,
        CommitProtocol,
        "_time_out",
        "record.round[0] == ASK and self",
        "self",
    ),
}


def edits_of(mutant):
    return [Edit(*mutant[start : start + 4]) for start in range(1, len(mutant), 4)]


def first_catch(name, seeds):
    """Return the scenario, the seed and the violation that catch the mutant, or None."""
    catch = MUTANTS[name][0]
    with rewritten(edits_of(MUTANTS[name])):
        for seed in [()] if catch in scenarios.SCENARIOS else zip(seeds):
            try:
                catch(*seed)
            except Violation as error:
                return catch.__name__, *seed, str(error).partition("\n")[0]
    return None
