"""Where each of the known mistakes of other systems, the traps, is tested: by number, and by the names of the tests.

Those that concern the core are beside this file, each with a test that fails in a core that makes the mistake; the
others are beside what they concern.
"""

from __future__ import annotations

import re

from support.checkout import FOLDERS

RAFT, STORAGE, MACHINE, WIRE = "raft", "storage", "machine", "wire"
WHERE = {
    **dict.fromkeys((*range(1, 37), 43, 45, 46, 47, 50, 53, 54), RAFT),
    **dict.fromkeys((37, 38, 39, 40, 41, 42, 44, 49), STORAGE),
    48: WIRE,
    **dict.fromkeys((51, 52, 55), MACHINE),
}


def test_every_trap_has_a_place() -> None:
    assert sorted(WHERE) == list(range(1, 56))


def test_the_tests_of_a_trap_are_where_the_table_says() -> None:
    found = {where: traps_in(where) for where in set(WHERE.values())}
    assert not [number for number, where in sorted(WHERE.items()) if number not in found[where]]


def traps_in(where: str) -> set[int]:
    """The numbers of all traps tested there."""
    places = [kind / where for kind in FOLDERS]
    sources = [path for place in places for path in ([place] if place.is_file() else place.glob("*.py"))]
    pattern = re.compile(r"^ *def test_trap_(\d\d)_", re.MULTILINE)
    return {int(number) for source in sources for number in pattern.findall(source.read_text(encoding="utf-8"))}
