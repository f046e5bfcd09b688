"""Temporarily patches the source text of coord's functions, for mutants and probes.

An edit fails if its text no longer exists. The function's code object is replaced, so handler tables and names imported
elsewhere also see the patch.
"""

import __future__

import ast
import inspect
import textwrap
import types
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

#: Wraps the body of each patched function.
_GUARD = """
try: ...
except (NameError, AttributeError, TypeError) as _error:
    {errors}.append(_error)
    raise
"""


@dataclass(frozen=True)
class Edit:
    """Replaces `old`, which must occur exactly once in `owner.name`, with `new`."""

    owner: Any
    name: str
    old: str
    new: str


@contextmanager
def rewritten(edits: Iterable[Edit], names: dict[str, Any] | None = None) -> Iterator[None]:
    """Apply `edits` for the duration of the context. `names` are extra globals for the new text.

    Raises RuntimeError on exit if a patched function raised NameError, AttributeError or TypeError, even if coord
    handled the exception. Such an edit is out of date, and its effect must not count as catching a mutant.
    """
    errors: list[Exception] = []
    errors_name = f"_errors_{id(errors)}"  # unique, because contexts may be nested
    names = {**(names or {}), errors_name: errors}
    places: dict[types.FunctionType, list[Edit]] = {}
    for edit in edits:
        places.setdefault(function_of(edit), []).append(edit)
    before = {function: function.__code__ for function in places}
    added = {}
    try:
        for function, some in places.items():
            function.__code__ = _compiled(function, some, errors_name)
            scope = function.__globals__
            for name, value in names.items():
                assert scope.get(name, value) is value, f"{scope['__name__']} has a {name} of its own"
                scope[name] = value
                added[id(scope), name] = scope
        yield
    finally:
        for function, code in before.items():
            function.__code__ = code
        for (_, name), scope in added.items():
            scope.pop(name, None)
        if errors:
            raise RuntimeError(f"a patched function raised {errors[0]!r}") from errors[0]


def function_of(edit: Edit) -> types.FunctionType:
    found = inspect.getattr_static(edit.owner, edit.name)
    if isinstance(found, property):
        found = found.fget
    if isinstance(found, staticmethod | classmethod):
        found = found.__func__
    assert isinstance(found, types.FunctionType), f"{edit.owner}.{edit.name} is not a function"
    return found


def _compiled(function: types.FunctionType, edits: list[Edit], errors_name: str) -> types.CodeType:
    source = textwrap.dedent(inspect.getsource(function))
    while source.startswith("@"):
        source = source.partition("\n")[2]
    for edit in edits:
        count = source.count(edit.old)
        assert count == 1, f"{edit.name} contains this text {count} times instead of once: {edit.old}"
        source = source.replace(edit.old, edit.new)
    names = function.__code__.co_freevars
    if "__class__" in names:
        # `super()` needs an enclosing class.
        source = "class _Around:\n" + textwrap.indent(source, "    ")
    tree = ast.parse(source)
    definition = next(node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))
    (guard,) = ast.parse(_GUARD.format(errors=errors_name)).body
    assert isinstance(guard, ast.Try)
    guard.body, definition.body = definition.body, [guard]
    flags = function.__code__.co_flags & __future__.annotations.compiler_flag
    module = compile(tree, f"<rewritten {function.__qualname__}>", "exec", flags)
    code = _find(module, function.__code__.co_name)
    assert code.co_freevars == names, f"{function.__qualname__} needs {names}"
    return code


def _find(module: types.CodeType, name: str) -> types.CodeType:
    for constant in module.co_consts:
        if isinstance(constant, types.CodeType):
            if constant.co_name == name:
                return constant
            if constant.co_name in ("_Around", f"<generic parameters of {name}>"):
                return _find(constant, name)
    raise AssertionError(f"the compiled code has no function {name}")
