"""Calls a function once the application has imported a module, without importing that module."""

import sys
from collections.abc import Callable, Collection, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

from coord._platform.modules import imported


def after_import(names: Collection[str], act: Callable[[ModuleType], None]) -> None:
    """Call `act` with each of these top-level modules: now if it is loaded, and at the end of any later import.

    A later import is missed unless it loads an ordinary source file, as in a frozen program.
    """

    class Loader(SourceFileLoader):
        def exec_module(self, module: ModuleType) -> None:
            super().exec_module(module)
            act(module)

    class Finder:
        def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
            spec = PathFinder.find_spec(name, path) if name in names else None
            if spec is None or type(spec.loader) is not SourceFileLoader:
                return None
            spec.loader = Loader(name, spec.loader.path)
            return spec

    # The application's own finders keep their precedence.
    if PathFinder in sys.meta_path:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), Finder())
    for module in filter(None, map(imported, names)):
        act(module)
