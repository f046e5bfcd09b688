"""Rules for the tests themselves: what they import, and the paths that their configuration names."""

import ast
import re

import pytest

from pure.repository.sources import TESTS, nodes, text, trees  # noqa: F401
from support.checkout import ROOT, existing

#: The files that select tests by their paths. pytest ignores a stale path in `--ignore`.
CONFIGURATION = [
    ".ci/run",
    "CONTRIBUTING.md",
    "docs/internals/releasing.md",
    "docs/internals/test-suite.md",
    "setup.cfg",
    "tests/support/full_suite.py",
    "tests/support/newer_servers.py",
    "tests/support/other_systems/macos.py",
    "tests/support/other_systems/wine.py",
    "tox.ini",
]


def imported_names(node):
    if isinstance(node, ast.ImportFrom):
        return [f"{node.module}.{alias.name}" for alias in node.names]
    return [alias.name for alias in node.names] if isinstance(node, ast.Import) else []


def test_nothing_imports_a_test_module_or_a_conftest():
    pattern = re.compile(r"(pure|simulated|real)\.(\w+\.)*(test_\w+|conftest)\b")
    suspects = {
        name: path for name, path in TESTS.items() if re.search(r"(from|import) .*(test_|conftest)", text(path))
    }
    found = {
        (name, imported)
        for name, path in suspects.items()
        for node in nodes(path)
        for imported in imported_names(node)
        if pattern.match(imported)
    }
    assert found == set()


@pytest.mark.parametrize("name", CONFIGURATION)
def test_the_configuration_names_only_existing_paths(name):
    paths = re.findall(r"(?<![\w/])tests/(?:pure|simulated|real|support)[\w/.*]*", text(ROOT / name))
    existing(*(path.rstrip(".") for path in paths if "*" not in path))


def test_a_stale_path_is_an_error():
    with pytest.raises(FileNotFoundError, match="tests/real/moved"):
        existing("tests/real", "tests/real/moved")
