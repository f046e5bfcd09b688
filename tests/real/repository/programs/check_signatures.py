"""Prints each function whose signature cannot be read, and each module with a missing or needless future import."""

import ast
import inspect
from contextlib import suppress
from importlib import import_module

from pure.repository.sources import SOURCES, text
from support.annotations import unevaluable

FUTURE = "from __future__ import annotations"


def imported(name):
    """Return the module, or None if it needs another platform, a missing package or an installed Django application."""
    if name.endswith(("__main__", ".django.models")) or "windows" in name:
        return None
    with suppress(ModuleNotFoundError):
        return import_module(name)


def own_callables(module):
    for value in list(vars(module).values()):
        is_class = inspect.isclass(value)
        for one in (value, *(vars(value).values() if is_class else ())):
            one = one.__func__ if isinstance(one, staticmethod | classmethod) else one
            if inspect.isfunction(one) and one.__module__ == module.__name__:
                yield one


with suppress(ModuleNotFoundError):
    import_module("django.conf").settings.configure()
    import_module("django").setup()

for name, path in SOURCES.items():
    module = imported(name)
    reason = next(unevaluable(ast.parse(text(path)), module), None)
    if reason and FUTURE not in text(path):
        print(f"{name} needs `{FUTURE}` for: {reason}")
    if module is None:
        continue
    if not reason and FUTURE in text(path):
        print(f"{name} does not need `{FUTURE}`")
    for function in own_callables(module):
        try:
            inspect.signature(function)
        except Exception as error:
            print(f"{name}.{function.__qualname__}: {error!r}")
