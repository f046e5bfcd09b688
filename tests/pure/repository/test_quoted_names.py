"""The names that docstrings, comments and the manual quote in backticks exist in the code."""

import ast
import builtins
import keyword
import re
import sys
from functools import cache
from itertools import pairwise

import coord
from pure.repository.sources import EXAMPLES, SOURCES, TESTS, nodes, relative, text, trees  # noqa: F401
from support.checkout import ROOT
from support.pages import PAGES, blocks

#: A name, a dotted name or a call without arguments.
QUOTED = re.compile(r"(?<!`)`([A-Za-z_]\w*(?:\.[A-Za-z_]\w*)*)(?:\(\))?`")
LOGGERS = {
    name for path in SOURCES.values() for name in re.findall(r'(?:Log|blocking_logger)\("(coord\.\w+)"', text(path))
}
#: Quoted words that the code need not contain: names from other software, and example values.
FOREIGN = set((ROOT / "tests/pure/repository/foreign_names.txt").read_text().split())


def names_in(found):
    """Return the identifiers in syntax nodes, and the words of strings that are not prose."""
    names = set()
    for node in found:
        for field in ("id", "attr", "name", "arg", "module", "value"):
            if isinstance(value := getattr(node, field, None), str) and " " not in value:
                names.update(re.findall(r"\w+", value))
    return names


@cache
def module_names():
    return {module: names_in(nodes(path)) for module, path in SOURCES.items()}


@cache
def all_names():
    python = {*dir(builtins), *keyword.kwlist, *sys.stdlib_module_names}
    return python.union(*module_names().values(), *(module.split(".") for module in SOURCES))


@cache
def classes():
    found = {}
    for path in SOURCES.values():
        for node in nodes(path):
            if isinstance(node, ast.ClassDef):
                found.setdefault(node.name, []).append(node)
    return found


@cache
def members(name):
    """Return the names that the classes called `name` and their bases use."""
    found = set()
    for node in classes().get(name, ()):
        bases = names_in(part for base in node.bases for part in ast.walk(base)) - {name}
        found |= names_in(ast.walk(node)).union(*map(members, bases))
    return found


def exists(name, local=frozenset()):
    parts = name.split(".")
    if name in FOREIGN or parts[0] in FOREIGN or (parts[0] in sys.stdlib_module_names and len(parts) > 1):
        return True
    if parts[0] == "coord" and name not in SOURCES and name not in LOGGERS:
        module = max((module for module in SOURCES if name.startswith(f"{module}.")), key=len)
        first = parts[module.count(".") + 1]
        if first not in module_names()[module] and not (module == "coord" and first in coord.__all__):
            return False
    if any(owner in classes() and member not in members(owner) for owner, member in pairwise(parts)):
        return False
    return all(part in all_names() or part in local for part in parts)


def test_docstrings_and_comments():
    quoted = {(relative(path), name) for path in SOURCES.values() for name in QUOTED.findall(text(path))}
    assert len(quoted) > 1000
    assert sorted((path, name) for path, name in quoted if not exists(name)) == []


def test_the_manual():
    """A page may also quote its own code blocks and the examples, and an internals page may quote the tests."""
    examples, tests = (
        {*re.findall(r"\w+", " ".join([*some, *map(text, some.values())]))} for some in (EXAMPLES, TESTS)
    )
    examples.update(re.findall(r"\w+", text(ROOT / "examples/kubernetes/orders.yaml")))
    missing = set()
    for path in (ROOT / "README.md", *PAGES.values()):
        local = examples | set(re.findall(r"\w+", "".join(blocks(text(path), r"\w+"))))
        local |= tests if path.parent.name == "internals" else set()
        # The tests of the metrics and of the command check the names of series and variables.
        quoted = {name for name in QUOTED.findall(text(path)) if not name.lower().startswith("coord_")}
        missing |= {(path.name, name) for name in quoted if not exists(name, local)}
    assert sorted(missing) == []


def test_stale_names_are_detected():
    assert exists("Replica.iterate") and exists("coord.Lock.acquire") and exists("coord._member.replica")
    for name in ("stand_aside_now", "Ask", "Replica.acquire", "coord.Replica", "coord._member.lock_table"):
        assert not exists(name), name
