"""Modules that import next to nothing, and what `coord.loading` gives them instead."""

from __future__ import annotations

import ast
from importlib import import_module
from pathlib import Path

import pytest

from coord.loading import WAITING, load_parts

#: Only type checkers may load it: it comes with prometheus_client.
NEVER = {"Registry"}


def statements(module: str) -> list[ast.stmt]:
    file = import_module(module).__file__
    assert file is not None
    return ast.parse(Path(file).read_text(encoding="utf-8")).body


def imported(statements: list[ast.stmt]) -> set[str]:
    imports = [each for each in statements if isinstance(each, ast.Import | ast.ImportFrom)]
    return {alias.asname or alias.name for each in imports for alias in each.names} - {"annotations"}


def declared(module: str) -> set[str]:
    """The names that a type checker finds in a module, and Python does not."""
    blocks = [each for each in statements(module) if isinstance(each, ast.If)]
    return set().union(*(imported(block.body) for block in blocks if ast.unparse(block.test) == "TYPE_CHECKING"))


@pytest.mark.parametrize("module", WAITING)
def test_a_module_is_given_all_that_it_declares(module: str) -> None:
    load_parts()
    names = declared(module) - NEVER
    assert names
    assert not names - vars(import_module(module)).keys(), "add them to coord/parts.py"


def test_nothing_is_loaded_for_nobody() -> None:
    assert not imported(statements("coord.parts")) - set().union(*map(declared, WAITING)), "strike them there"


def test_the_cluster_class_has_both_public_names() -> None:
    assert import_module("coord").Cluster is import_module("coord.cluster").Cluster
