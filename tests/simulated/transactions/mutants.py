"""Mutants of two-phase commit, and the seeds that catch them."""

import json
from pathlib import Path

from coord._consensus.machine import key_commands, state_snapshot
from coord._consensus.machine import transaction_commands as rules
from coord._consensus.machine.outcomes import CommitHistory
from coord._consensus.machine.transaction_table import TransactionTable
from coord._extensions.transactions.commit import Commit
from coord._extensions.transactions.ledger import TransactionLedger
from coord._extensions.transactions.participants.decision_table import DecisionTable
from coord._extensions.transactions.recovery import Branch, RecoveryRunner
from simulated.transactions.failover import FailoverSimulation
from simulated.transactions.simulation import CommitSimulation, Violation, protocol_2
from support.rewrite import Edit, rewritten

_SEEDS_FILE = Path(__file__).with_name("mutant_seeds.json")
_NEEDED = "not table.records[id].unfinished and not is_open(state, id)"
#: These run under protocol version 2, because remembered commits would hide several of them.
_OF_PROTOCOL_2 = {
    "an abort is forgotten while its coordinator may go on": Edit(
        rules, "_forget", _NEEDED, f"{_NEEDED} or table.records[id].state == ABORTED"
    ),
    "a commit is forgotten before its branches have acknowledged": Edit(
        rules, "_forget", "not table.records[id].unfinished", "table.records[id].state != INTENT"
    ),
    "a commit is forgotten before its coordinator knows": Edit(
        rules,
        "_forget",
        _NEEDED,
        f"{_NEEDED} or table.records[id].state == COMMITTED and not table.records[id].pending",
    ),
    "an intent ends with its session": Edit(
        rules,
        "session_ended",
        "_forget(state,",
        "[_resolve(state, 1, (0, 0, 0, 0, id, state.transactions.records[id].marker, False)) for id in "
        "state.transactions.of_session(session.opened)]; _forget(state,",
    ),
    "a forgotten transaction is reported as aborted": Edit(rules, "decision_of", "else FORGOTTEN", "else ABORTED"),
    "a commit overrules an abort": Edit(rules, "_commit", "!= UNDECIDED", "not in (UNDECIDED, ABORTED)"),
    "an intent is aborted without its database": Edit(rules, "_resolve", " or witness != record.marker", ""),
    "the lock is released with the decision": Edit(rules, "_keep", "not record.unfinished", "record.state != INTENT"),
    "an intent does not keep the lock": Edit(rules, "_keep", "not record.unfinished", "not record.pending"),
    "one acknowledgement counts for all branches": Edit(rules, "_acknowledge", "one != branch", "False"),
    "a put ignores intents": Edit(key_commands, "_plan_single", "state.transactions.intent_bytes", "False"),
    "a transaction ignores intents": Edit(key_commands, "plan", "table.intent_bytes", "False"),
    "closing a number closes all below it": Edit(TransactionTable, "has_closed", " and number not in exceptions", ""),
    "a snapshot loses the pins": Edit(state_snapshot, "_read_decision", "record.id, record.pins", "record.id, ()"),
    "a resolver rolls back without a decision": Edit(
        Branch, "finish", "records.resolve(id)[0]", "records.status(id).state.replace('undecided', ABORTED)"
    ),
    "a resolver rolls back the branch of an intent": Edit(
        Branch, "finish", "state == ABORTED", "state in (ABORTED, INTENT)"
    ),
    "a resolver acknowledges before it commits": Edit(
        Branch,
        "finish",
        "self.participant.tpc_commit(",
        "records.acknowledge(id, self.key); self.participant.tpc_commit(",
    ),
    "databases of one name are taken for the same": Edit(
        Branch, "__init__", "{participant.identity()}", "{participant.identity() and 1}"
    ),
    "a row is deleted before it is mirrored": Edit(
        RecoveryRunner, "_sweep", "id not in unfinished and records", "records"
    ),
    '"abort" is forgotten': Edit(DecisionTable, "marked", "outcome = 'commit'", "id != 'identity'"),
    '"abort" is not written': Edit(DecisionTable, "decide", 'self._write(_INSERT, id, "abort")', "return False"),
    "a prepare that did not happen is trusted": Edit(
        Commit,
        "_decide",
        "self._ending.prepare(branch)",
        "self._attempt(branch, partial(self._ending.prepare, branch))",
    ),
    "after a commit that fails the others are rolled back": Edit(
        Commit, "_finish", "return done", "self._state = self._state if done else ABORTED; return done"
    ),
    "a commit that fails is acknowledged": Edit(Commit, "_finish", "return done", "return True"),
    "no answer of the group counts as an abort": Edit(Commit, "_propose", "not isinstance(error, OutcomeUnknown)", "1"),
    "no answer of the database counts as an abort": Edit(Commit, "_commit_locally", "= _UNKNOWN", "= ABORTED"),
    "a transaction in doubt is closed": Edit(
        TransactionLedger, "mark_in_doubt", "self.in_doubt[id] = None", "self.close(id)"
    ),
}
_OF_FAILOVER = {
    "a commit is not remembered": Edit(rules, "_forget", "state.protocol >= _OUTCOMES_SINCE", "False"),
    "an evicted commit is presumed to have aborted": Edit(rules, "decision_of", "if evicted", "if False"),
    "a branch of any age is presumed to have aborted": Edit(
        CommitHistory, "covers", "2 * age < now - self.horizon", "True"
    ),
    "a row is deleted under the other name of its database": Edit(
        RecoveryRunner,
        "_sweep",
        "id not in unfinished",
        "(id not in unfinished or unfinished[id].marker != branch.key)",
    ),
}
MUTANTS = _OF_PROTOCOL_2 | _OF_FAILOVER


def simulate(name, seed):
    """Run the short simulation that suits the mutant `name`, without applying the mutant."""
    if name in _OF_FAILOVER:
        return FailoverSimulation(seed, short=True).run()
    with protocol_2():
        return CommitSimulation(seed, short=True).run()


def first_catch(name, seeds):
    """Return the first of `seeds` in which a checker catches the mutant, and the violation, or None."""
    with rewritten([MUTANTS[name]]):
        for seed in seeds:
            try:
                simulate(name, seed)
            except (Violation, state_snapshot.DamagedState) as error:
                return seed, str(error)
    return None


def recorded_seeds():
    """Return the seed that catches each mutant, by name."""
    return json.loads(_SEEDS_FILE.read_text(encoding="utf-8"))


def record_seed(name, seed):
    seeds = recorded_seeds() | {name: seed}
    text = json.dumps({name: seeds[name] for name in MUTANTS if name in seeds}, indent=2)
    _SEEDS_FILE.write_text(text + "\n", encoding="utf-8")
