"""Finds the annotations that Python cannot evaluate, and that therefore need to remain strings."""

import ast
import builtins
from collections.abc import Iterator
from functools import cache
from types import ModuleType

_FUNCTIONS = ast.FunctionDef | ast.AsyncFunctionDef


def unevaluable(tree: ast.Module, module: ModuleType | None = None) -> Iterator[str]:
    """Yield each annotation of a function or a class that would raise, or that would load a lazy import.

    Without the imported `module`, this only finds names that exist for type checkers alone.
    """
    defined = {*vars(builtins), *_bound(tree)}
    lazy = {name for node in tree.body if getattr(node, "is_lazy", False) for name in _bound(node)}
    for annotation, scopes in _annotations(tree, ()):
        names = {node.id for node in ast.walk(annotation) if isinstance(node, ast.Name)}
        local = {one.name for scope in scopes for one in scope.type_params}
        local.update(*(_bound(scope) for scope in scopes[:-1] if isinstance(scope, _FUNCTIONS)))
        is_field = isinstance(scopes[-1], ast.ClassDef)  # a dataclass evaluates its fields when it is defined
        owner = scopes[-1] if is_field else scopes[-2] if len(scopes) > 1 else None
        members = names & _bound(owner) if isinstance(owner, ast.ClassDef) else set()
        # In a class that has a method `list`, that name means the method.
        if names - defined - local - members or members & defined or (is_field and names & lazy):
            yield ast.unparse(annotation)
        elif module is not None and not names & (local | members):
            try:
                eval(f"[{ast.unparse(annotation)}]", vars(module))
            except NameError, AttributeError, TypeError:
                yield ast.unparse(annotation)


def _annotations(node: ast.AST, scopes: tuple) -> Iterator[tuple[ast.expr, tuple]]:
    """Yield each annotation with the definitions around it, the innermost one last."""
    if isinstance(node, _FUNCTIONS | ast.ClassDef):
        scopes = (*scopes, node)
    if isinstance(node, _FUNCTIONS):
        found = [node.returns, *(one.annotation for one in ast.walk(node.args) if isinstance(one, ast.arg))]
        yield from ((one, scopes) for one in found if one)
    elif isinstance(node, ast.AnnAssign) and scopes and isinstance(scopes[-1], ast.ClassDef):
        yield node.annotation, scopes
    for child in _children(node):
        if not isinstance(child, ast.expr):
            yield from _annotations(child, scopes)


@cache
def _bound(scope: ast.AST) -> set[str]:
    """Return the names that get a value in `scope` at run time."""
    names, pending = set(), _children(scope)
    while pending:
        match pending.pop():
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
                names.add(name)
            case ast.Name(id=name, ctx=ast.Store()) | ast.arg(arg=name):
                names.add(name)
            case ast.alias(name=name, asname=alias):
                names.add(alias or name.partition(".")[0])
            case ast.Assign(targets=[ast.Name(id="__slots__")], value=slots):
                names.update(one.value for one in ast.walk(slots) if isinstance(one, ast.Constant))
            case ast.AnnAssign(value=None):
                pass
            case node:
                pending += _children(node)
    return names


def _children(node: ast.AST) -> list[ast.AST]:
    if isinstance(node, ast.If) and ast.unparse(node.test) in ("TYPE_CHECKING", "typing.TYPE_CHECKING"):
        return list(node.orelse)
    return list(ast.iter_child_nodes(node))
