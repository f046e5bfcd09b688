"""Finds where an application's function was defined, to tell a redeclaration from another function of the same name."""

import os
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from inspect import unwrap
from typing import Any

from coord._features.usage.callbacks import implementation, name_of

_NO_MODULE: dict[str, Any] = {}


@dataclass(frozen=True)
class Source:
    """The definition of a function. Sources are equal if they have the same file and name."""

    #: The module's file, or its name if it has none. The file of the code would differ for each cell of a notebook.
    file: str
    name: str
    #: Only a lambda has a line, because its name does not identify it.
    line: int = field(compare=False)
    #: The module's globals and its `__spec__`. A reload replaces the latter, and a new import both.
    namespace: dict[str, Any] = field(compare=False, repr=False)
    spec: object = field(compare=False, repr=False)

    def is_reloaded_in(self, later: Source) -> bool:
        """Return whether the module was executed again before `later` was declared."""
        return self.namespace is not later.namespace or self.spec is not later.spec


def source_of(fn: Callable[..., Any]) -> Source:
    """Return the source of the function that runs when `fn` is called, below its partials and decorators."""
    while (inner := implementation(unwrap(fn))) is not fn:
        fn = inner
    module = str(getattr(fn, "__module__", None))
    namespace = getattr(fn, "__globals__", None) or getattr(sys.modules.get(module), "__dict__", _NO_MODULE)
    file = namespace.get("__file__")
    name = name_of(fn)
    line = getattr(getattr(fn, "__code__", None), "co_firstlineno", 0) if name.endswith("<lambda>") else 0
    file = os.path.realpath(file) if isinstance(file, str) else module
    return Source(file, name, line, namespace, namespace.get("__spec__"))
