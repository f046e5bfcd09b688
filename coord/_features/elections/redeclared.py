"""Decides when a hook or a schedule replaces an earlier one, which happens only in tests, reloads and notebooks.

A candidate's `on_elected` function is replaced by a redeclaration of the same function. In addition, a factory may
create a new candidate in each test. So inside `coord.testing.in_memory`, declaring a function as a hook again removes
its hooks from finished blocks. Hooks are not simply dropped at the end of a block, because a module that a test has
imported declares them only once.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from coord._features.calls.caller import Caller, CallerVar
from coord._features.sources import source_of
from coord._features.work import AsyncHook
from coord._process import frameworks

#: The functions that remove hooks, by the election, the kind of hook, and the file and name of its function.
type _Declared = dict[tuple[str, str, str, str], list[Callable[[], None]]]


@dataclass
class _Blocks:
    open: list[_Declared] = field(default_factory=list)
    finished: _Declared = field(default_factory=dict)


_BLOCKS: CallerVar[_Blocks] = CallerVar(_Blocks, per_lifetime=False)


class Declaration:
    """One declaration of the application's function as a hook, a schedule or a schedule set."""

    def __init__(self, hook: Callable[..., object]) -> None:
        self.function = hook.function if isinstance(hook, AsyncHook) else hook
        self.source = source_of(self.function)

    def replaces(self, older: Declaration, caller: Caller) -> bool:
        """Return whether this declaration takes the place of `older`, on the same candidate or schedule."""
        if self.source != older.source:
            return False  # even in a test, or the application would fail only in production
        if older.source.is_reloaded_in(self.source):
            return True
        is_test = bool(_BLOCKS.get(caller).open) or frameworks.is_under_test(inherited=False)
        return self.source.line == older.source.line and (is_test or frameworks.is_notebook())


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


def declare(caller: Caller, election: str, kind: str, hook: Declaration, remove: Callable[[], None]) -> None:
    """Remove the hooks that `hook` replaces. `remove` undoes its own declaration. Does nothing outside a test."""
    blocks = _BLOCKS.get(caller)
    if not blocks.open:
        return
    key = election, kind, hook.source.file, hook.source.name
    for remove_older in blocks.finished.pop(key, ()):
        remove_older()
    blocks.open[-1].setdefault(key, []).append(remove)
