"""What holds for a node holds for a client: the same tests, given a client instead.

Left out are those that look into what a client has not got: a member's own copy of the state.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable
from types import ModuleType
from typing import Any

from node import test_lock, test_lock_misuse

#: By name, and why.
LEFT_OUT = {}


def borrowed(module: ModuleType, left_out: Iterable[str] = LEFT_OUT) -> dict[str, Any]:
    """Those that are given a coordinator of their own, alone in its group."""
    found = {}
    for name, function in vars(module).items():
        if name.startswith("test_") and callable(function):
            wanted = set(inspect.signature(function).parameters)
            if wanted & {"alone", "cfg"} and name not in left_out:
                found[f"{name}_{module.__name__.rpartition('.test_')[2]}"] = function
    return found


for _module in (test_lock, test_lock_misuse):
    globals().update(borrowed(_module))
