"""Applies the table in the docstring of `who_serves` to every combination of facts, and compares it with `decide`."""

import re
from itertools import product
from typing import get_args

from coord._process import who_serves
from coord._process.who_serves import Evidence, Facts, Kind, Role, decide

#: The meaning of each row, by its first words.
CONDITIONS = {
    "is in the startup or shutdown": lambda facts: facts.suspension,
    "is `coord worker`": lambda facts: facts.evidence is Evidence.DEDICATED,
    "has `COORD_SERVE=0`": lambda facts: facts.setting is False,
    "has `COORD_SERVE=1`": lambda facts: facts.setting,
    "has a plugin that has seen a real request": lambda facts: facts.evidence is Evidence.REQUESTS,
    "only supervises": lambda facts: facts.role and facts.role.kind == "supervisor",
    "has started": lambda facts: facts.evidence is Evidence.STARTED,
    "is a server's master or a pool process": lambda facts: facts.role and facts.role.kind in ("master", "child"),
    "has loaded": lambda facts: facts.evidence is Evidence.LOADED and not (facts.role or facts.is_other_program),
    "is recognized": lambda facts: facts.role or facts.has_only_inherited,
    "is any other process": lambda facts: True,
}
ROLES = [None, *(Role(kind, f"it is a {kind}") for kind in get_args(Kind))]
FLAG = (False, True)
EVERY_CASE = [
    Facts(*values) for values in product(("", "it stops"), Evidence, (None, *FLAG), FLAG, ROLES, FLAG, FLAG, FLAG, FLAG)
]
#: The effect of each step that the advice may contain.
STEPS = {
    "set COORD_SERVE=1": lambda facts: facts._replace(setting=True, has_variable=True),
    "remove that argument": lambda facts: facts if facts.has_variable else facts._replace(setting=None),
    "pass serve=True": lambda facts: facts if facts.has_variable else facts._replace(setting=True),
    "call start()": lambda facts: facts._replace(evidence=max(facts.evidence, Evidence.STARTED)),
    "the broker is reachable": lambda facts: facts._replace(evidence=max(facts.evidence, Evidence.STARTED)),
    "as `coord worker`": lambda facts: facts._replace(evidence=Evidence.DEDICATED),
}


def applies(row, facts):
    entry_point, process, _ = row
    (condition,) = (condition for words, condition in CONDITIONS.items() if process.startswith(words))
    return entry_point in ("any", "`from_env`" if facts.is_explicit else "others") and condition(facts)


def test_the_documented_table_decides_every_case():
    rows = re.findall(r"^\| (any|`from_env`|others) \| (.+) \| (yes|no) \|$", who_serves.__doc__, re.M)
    used = set()
    for facts in EVERY_CASE:
        row = next(row for row in rows if applies(row, facts))
        used.add(row)
        assert decide(facts).serves == (row[-1] == "yes"), (facts, row)
    assert used == set(rows)


def test_only_masters_and_children_of_the_older_entry_points_have_a_fallback():
    assert [decide(Facts(role=role)).fallback for role in ROLES] == [None, "master", "child", None, None]
    assert decide(Facts(has_only_inherited=True)).fallback == "child"
    assert not any(decide(facts).fallback for facts in EVERY_CASE if facts.is_explicit or facts.setting is False)


def test_the_reason_is_that_of_the_deciding_fact():
    assert decide(Facts(role=ROLES[1])).reason == "it is a master"
    assert decide(Facts(role=ROLES[1], suspension="it stops")).reason == "it stops"
    assert "COORD_SERVE=0" in decide(Facts(role=ROLES[1], setting=False, has_variable=True)).reason
    assert "serve=False" in decide(Facts(role=ROLES[1], setting=False)).reason


def test_each_step_of_the_advice_has_an_effect_and_the_process_then_serves():
    for facts in EVERY_CASE:
        decision = decide(facts)
        if decision.serves or facts.suspension:
            continue
        changed = facts
        for words, follow in STEPS.items():
            if words in decision.advice:
                assert not decide(changed).serves and follow(changed) != changed, (facts, words)
                changed = follow(changed)
        assert decide(changed).serves, (facts, decision)
