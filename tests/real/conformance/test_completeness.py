"""Every public method and property of a coordinator or handle is in the suite, or in the table of unsupported features.

A test file names the classes that it tests in `COVERS`. A member counts as tested if a test in such a file uses an
attribute of that name. A class of `coord.aio` is covered with its synchronous counterpart, because the same tests run
on both. The coordinators are covered by every file.
"""

import ast
import importlib
from collections import defaultdict
from pathlib import Path

import coord
import coord.aio
from real.conformance.entry_points import UNSUPPORTED
from real.conformance.handles import NOT_HANDLES, handle_classes

#: Classes of `coord.aio` whose synchronous counterpart has another name.
COUNTERPARTS = {"Subscription": "Watch"}
#: Members that only coord or a framework uses.
INTERNAL = {
    "Watch": {
        *("abort", "begin_at", "begin_with", "conflates", "end", "has_callback"),
        *("is_over", "notify_again", "put", "take", "when_over", "would_miss"),
    },
}


def used_attributes():
    """Return the attribute names that the suite uses, by the name of the class that they may belong to."""
    used = defaultdict(set)
    for path in Path(__file__).parent.glob("test_*.py"):
        if path != Path(__file__):
            covers = getattr(importlib.import_module(f"real.conformance.{path.stem}"), "COVERS", ())
            names = {node.attr for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Attribute)}
            for kind in (coord.Coordinator, *covers):
                for base in kind.__mro__:
                    used[base.__name__] |= names
    return used


def untested():
    used = used_attributes()
    listed = {method for feature in UNSUPPORTED.values() for method in feature.methods}
    missing = set()
    for kind in handle_classes():
        for name in dir(kind):
            # An inherited member is tested with the public class that it comes from, or with this one.
            owners = [COUNTERPARTS.get(base.__name__, base.__name__) for base in kind.__mro__ if hasattr(base, name)]
            known = (name in used[each] | INTERNAL.get(each, set()) or f"{each}.{name}" in listed for each in owners)
            if not name.startswith("_") and not any(known):
                missing.add(f"{kind.__module__}.{kind.__name__}.{name}")
    return sorted(missing)


def test_every_public_member_is_in_the_suite_or_in_the_table():
    assert untested() == []


def test_a_new_member_is_reported(monkeypatch):
    monkeypatch.setattr(coord.Coordinator, "novel", lambda self: None, raising=False)
    monkeypatch.setattr(coord.aio.Lock, "novel", property(lambda self: None), raising=False)
    monkeypatch.setattr(coord.Register, "popitem", lambda self: None, raising=False)  # tested on another class
    reported = [name.split(".")[-2:] for name in untested()]
    assert all(each in reported for each in (["Node", "novel"], ["Lock", "novel"], ["Register", "popitem"]))


def test_the_lists_of_exemptions_have_no_stale_names():
    assert set(coord.__all__) >= NOT_HANDLES
    assert all(hasattr(getattr(coord, kind), name) for kind, names in INTERNAL.items() for name in names)
