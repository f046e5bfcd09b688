"""Looks up the modules that the application has imported, without importing them."""

import sys
from inspect import getattr_static
from types import ModuleType
from typing import Any


def imported(name: str) -> ModuleType | None:
    """Return a module if its import has finished. `sys.modules` also has those that another thread has only begun."""
    module = sys.modules.get(name)
    return None if module is None or is_importing(module) else module


def loaded_class(module: str, name: str) -> Any:
    """Look up a class for use with `isinstance`, without importing its module. If the module is not loaded, return an
    empty tuple, which matches nothing."""
    return getattr(sys.modules.get(module), name, ())


def is_importing(module: object) -> bool:
    """Return whether the module's code is still running. importlib has no public API for this."""
    # Ordinary attribute access would load a lazy module.
    return getattr(getattr_static(module, "__spec__", None), "_initializing", False)
