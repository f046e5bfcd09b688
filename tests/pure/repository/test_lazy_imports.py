"""Only the command may defer an import. In an application, a fork during a lazy import would hang the child."""

import ast

from pure.repository.sources import SOURCES, nodes, relative, text, trees, within  # noqa: F401


def is_lazy(node):
    if isinstance(node, ast.Import | ast.ImportFrom):
        return node.is_lazy
    return isinstance(node, ast.Name) and node.id == "__lazy_modules__"


def test_only_the_command_has_lazy_imports():
    assert all(is_lazy(ast.parse(line).body[0]) for line in ("lazy import os", "lazy from os import path"))
    library = [path for name, path in SOURCES.items() if not within(name, "coord.cli") and "lazy" in text(path)]
    assert [f"{relative(path)}:{node.lineno}" for path in library for node in nodes(path) if is_lazy(node)] == []
