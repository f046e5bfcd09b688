"""The edits of every mutant still match the source. The tests that must catch the mutants are slow."""

import re
from importlib import import_module

import pytest

from simulated.exhaustive.mutants import applied as applied_to_search
from simulated.paxos.mutants import edits_of
from simulated.storage.mutants import applied as applied_to_storage
from support.checkout import TESTS
from support.rewrite import Edit, rewritten

#: For each module that has `MUTANTS`, a function that applies one row of that table.
TABLES = {
    "simulated.locks.test_ttl": lambda row: rewritten([Edit(*row[1:])]),
    "simulated.transactions.mutants": lambda edit: rewritten([edit]),
    "simulated.elastic.mutants": lambda mutant: rewritten([mutant.edit]),
    "simulated.elastic.test_majority_lost": lambda row: rewritten([row[0]]),
    "simulated.elastic.test_returning_voters": lambda row: rewritten([row[0]]),
    "simulated.exhaustive.mutants": applied_to_search,
    "pure.machine.test_reference_mutants": lambda edit: rewritten([edit]),
    "simulated.paxos.mutants": lambda row: rewritten(edits_of(row)),
    "simulated.paxos.test_exhaustive": lambda edit: rewritten([edit]),
    "simulated.postgres.backend_mutants": lambda mutant: rewritten([mutant.edit]),
    "simulated.postgres.test_database_cost": lambda row: rewritten([row.values[1]]),
    "simulated.client.test_reads": lambda row: rewritten([row[2]]),
    "simulated.client.test_steady_load": lambda edit: rewritten([edit]),
    "simulated.simulation.mutants": lambda mutant: rewritten(mutant.edits),
    "simulated.storage.mutants": applied_to_storage,
    "simulated.member.test_lock_shortcut": lambda edit: rewritten([edit]),
    "simulated.member.test_unsynced_locks": lambda row: rewritten([row[0]]),
}


@pytest.mark.parametrize("module", TABLES)
def test_every_mutant_applies(module):
    mutants = import_module(module).MUTANTS
    assert mutants
    for mutant in mutants.values() if isinstance(mutants, dict) else mutants:
        with TABLES[module](mutant):  # fails unless the old text occurs exactly once, and the new text compiles
            pass


def test_every_table_of_edits_is_listed():
    found = set()
    for path in TESTS.rglob("*.py"):
        text = path.read_text(encoding="utf-8")
        if re.search(r"^_?MUTANTS\b", text, re.MULTILINE) and re.search(r"from [\w.]+\.(rewrite|mutation) ", text):
            found.add(".".join(path.relative_to(TESTS).with_suffix("").parts))
    assert found == TABLES.keys()
