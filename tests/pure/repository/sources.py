"""The repository's Python files, with their cached texts and syntax trees."""

import ast
import gc
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from support.checkout import ROOT

#: Every module by its importable name. The links coord/transports and coord/metrics are not followed.
SOURCES: dict[str, Path] = {}
for _directory, _package in (("coord", "coord"), ("transports", "coord.transports"), ("metrics", "coord.metrics")):
    for _path in sorted((ROOT / _directory).rglob("*.py")):
        _inside = _path.relative_to(ROOT / _directory)
        if not any((ROOT / _directory / parent).is_symlink() for parent in _inside.parents):
            _parts = [part for part in _inside.with_suffix("").parts if part != "__init__"]
            SOURCES[".".join([_package, *_parts])] = _path
TESTS = {str(path.relative_to(ROOT)): path for path in sorted((ROOT / "tests").rglob("*.py"))}
EXAMPLES = {str(path.relative_to(ROOT)): path for path in sorted((ROOT / "examples").rglob("*.py"))}


def relative(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


@pytest.fixture(scope="module", autouse=True)
def trees() -> Iterator[None]:
    """Disable garbage collection, which would take longer than parsing. The trees are large and have no cycles."""
    gc.disable()
    yield
    tree.cache_clear()
    nodes.cache_clear()
    gc.enable()


@cache
def text(path: Path) -> str:
    return path.read_text(encoding="utf-8")


@cache
def tree(path: Path) -> ast.Module:
    return ast.parse(text(path), str(path))


@cache
def nodes(path: Path) -> list[ast.AST]:
    return list(ast.walk(tree(path)))


@cache
def imports(path: Path, *, types_too: bool = True) -> frozenset[str]:
    """Every module `path` imports, anywhere in it. `from x import y` gives x.y when that is a module of ours.

    Without `types_too`, those that only a type checker sees are left out.
    """
    found = set()
    for node in nodes(path) if types_too else walk_what_runs(tree(path)):
        if isinstance(node, ast.Import):
            found.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}:{node.lineno}: a relative import"
            assert node.module
            for alias in node.names:
                deeper = f"{node.module}.{alias.name}"
                found.add(deeper if deeper in SOURCES else node.module)
    return frozenset(found)


def walk_what_runs(node: ast.AST) -> Iterator[ast.AST]:
    if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
        return
    yield node
    for child in ast.iter_child_nodes(node):
        yield from walk_what_runs(child)


def within(name: str, package: str) -> bool:
    return name == package or name.startswith(f"{package}.")
