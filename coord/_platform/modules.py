"""Looks up the modules that the application has imported, without importing them."""

import os
import sys
from inspect import getattr_static
from types import ModuleType


def imported(name: str) -> ModuleType | None:
    """Return a module if its import has finished. `sys.modules` also has those that another thread has only begun."""
    module = sys.modules.get(name)
    return None if module is None or is_importing(module) else module


def is_importing(module: object) -> bool:
    """Return whether the module's code is still running. importlib has no public API for this."""
    # Ordinary attribute access would load a lazy module.
    return getattr(getattr_static(module, "__spec__", None), "_initializing", False)


def is_main_imported_again() -> bool:
    """Return whether the main script has also been imported under its own name, so that its code has run twice."""
    path = getattr(sys.modules.get("__main__"), "__file__", None) or ""
    stem = os.path.splitext(os.path.basename(path))[0]
    namesakes = [module for name, module in sys.modules.copy().items() if name.rpartition(".")[2] == stem]
    paths = [getattr(module, "__file__", None) for module in namesakes if module is not sys.modules["__main__"]]
    return any(other and os.path.realpath(other) == os.path.realpath(path) for other in paths)
