"""The edits of every mutant still match the source. The tests that must catch the mutants are slow."""

import re
from importlib import import_module

import pytest

from exhaustive.mutants import applied as applied_to_search
from paxos.mutants import edits_of
from simulation.rewrite import Edit, rewritten
from storage.mutants import applied as applied_to_storage
from support.checkout import TESTS

#: For each module that has `MUTANTS`, a function that applies one row of that table.
TABLES = {
    "api.test_ttl": lambda row: rewritten([Edit(*row[1:])]),
    "commits.mutants": lambda edit: rewritten([edit]),
    "elastic.mutants": lambda mutant: rewritten([mutant.edit]),
    "elastic.test_majority_lost": lambda row: rewritten([row[0]]),
    "elastic.test_returning_voters": lambda row: rewritten([row[0]]),
    "exhaustive.mutants": applied_to_search,
    "machine.test_reference_mutants": lambda edit: rewritten([edit]),
    "paxos.mutants": lambda row: rewritten(edits_of(row)),
    "paxos.test_exhaustive": lambda edit: rewritten([edit]),
    "postgres.backend_mutants": lambda mutant: rewritten([mutant.edit]),
    "postgres.test_database_cost": lambda row: rewritten([row.values[1]]),
    "remote.test_reads": lambda row: rewritten([row[2]]),
    "remote.test_steady_load": lambda edit: rewritten([edit]),
    "simulation.mutants": lambda mutant: rewritten(mutant.edits),
    "storage.mutants": applied_to_storage,
    "unsynced.test_lock_shortcut": lambda edit: rewritten([edit]),
    "unsynced.test_unsynced_locks": lambda row: rewritten([row[0]]),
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
        if re.search(r"^_?MUTANTS\b", text, re.MULTILINE) and re.search(r"from simulation\.(rewrite|mutation) ", text):
            found.add(f"{path.parent.name}.{path.stem}")
    assert found == TABLES.keys()
