"""Keeps a test from running the hooks that an application factory declared in an earlier test.

Inside `coord.testing.in_memory`, declaring a function as a hook again replaces its hooks from finished blocks. Hooks
are not simply dropped at the end of a block, because a module that a test has imported declares them only once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from coord._features.calls.caller import Caller, CallerVar
from coord._features.work import AsyncHook
from coord._platform.callbacks import implementation, name_of

#: The functions that remove hooks, by the election, the kind of hook, and the module and name of its function.
_Declared = dict[tuple[str, str, object, str], list[Callable[[], None]]]


@dataclass
class _Blocks:
    open: list[_Declared] = field(default_factory=list)
    finished: _Declared = field(default_factory=dict)


_BLOCKS: CallerVar[_Blocks] = CallerVar(_Blocks, per_lifetime=False)


@contextmanager
def replaceable_hooks(caller: Caller) -> Iterator[None]:
    """Let later blocks replace the hooks that are declared in this block."""
    blocks = _BLOCKS.get(caller)
    blocks.open.append({})
    try:
        yield
    finally:
        for key, removals in blocks.open.pop().items():
            blocks.finished.setdefault(key, []).extend(removals)


def declare(caller: Caller, election: str, kind: str, hook: Callable[..., object], remove: Callable[[], None]) -> None:
    """Remove the hooks that `hook` replaces. `remove` undoes its own declaration. Does nothing outside a test."""
    blocks = _BLOCKS.get(caller)
    if not blocks.open:
        return
    function = implementation(hook.function if isinstance(hook, AsyncHook) else hook)
    key = election, kind, getattr(function, "__module__", None), name_of(function)
    for remove_older in blocks.finished.pop(key, ()):
        remove_older()
    blocks.open[-1].setdefault(key, []).append(remove)
