"""Checks that each known pitfall (see docs/internals/design.md) has a test whose name starts with its number.

The pitfalls of the Raft core are tested in this directory, each by a test that fails if the core has that bug. The
others are tested with the package that they concern.
"""

from __future__ import annotations

import re

from support.checkout import IMPORT_ROOTS

RAFT, STORAGE, MACHINE, WIRE = "raft", "storage", "machine", "wire"
WHERE = {
    **dict.fromkeys((*range(1, 37), 43, 45, 46, 47, 50, 53, 54), RAFT),
    **dict.fromkeys((37, 38, 39, 40, 41, 42, 44, 49), STORAGE),
    48: WIRE,
    **dict.fromkeys((51, 52, 55), MACHINE),
}


def test_every_pitfall_is_assigned_to_a_package() -> None:
    assert sorted(WHERE) == list(range(1, 56))


def test_each_pitfall_has_a_test_in_its_package() -> None:
    found = {where: pitfalls_in(where) for where in set(WHERE.values())}
    assert not [number for number, where in sorted(WHERE.items()) if number not in found[where]]


def pitfalls_in(where: str) -> set[int]:
    """Return the numbers of the pitfalls that the tests of this package cover."""
    places = [kind / where for kind in IMPORT_ROOTS]
    sources = [path for place in places for path in ([place] if place.is_file() else place.glob("*.py"))]
    pattern = re.compile(r"^ *def test_pitfall_(\d\d)_", re.MULTILINE)
    return {int(number) for source in sources for number in pattern.findall(source.read_text(encoding="utf-8"))}
