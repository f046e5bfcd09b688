"""Locks, leader election and a replicated config map for ordinary Python processes, with nothing to operate.

Importing starts nothing: no thread, no socket, no file. It loads little, and so do the names with which a program
begins. The rest comes when the first member or client is made, or any other name of `coord.public` is used: see
`coord.loading`. Most commands for a running member need none.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

import coord.errors as errors
from coord._version import __version__ as __version__

if TYPE_CHECKING:
    from coord.public import *  # noqa: F403
else:
    # A host must not have to import anything to handle an error.
    globals().update({error.__name__: error for error in (*errors.ERRORS, *errors.KINDS)})

    #: Where the names are with which a program begins.
    _FIRST = {
        "Client": "coord.client",
        "Coordinator": "coord.api.coordinator",
        "Node": "coord.node",
        "Options": "coord.options",
        "connect": "coord.client",
        "open": "coord.opening",
    }

    def __getattr__(name):
        """Python calls this for a name that is not here yet: one of `coord.public`, or a module that comes with it."""
        if name != "__all__" and name.startswith("__"):
            raise AttributeError(name)
        if name in _FIRST:
            globals()[name] = getattr(import_module(_FIRST[name]), name)
        else:
            import_module("coord.loading").load_parts()
            public = import_module("coord.public")
            globals().update({each: getattr(public, each) for each in public.__all__}, __all__=public.__all__)
        if name not in globals():
            raise AttributeError(f"module 'coord' has no attribute {name!r}")
        return globals()[name]

    def __dir__():
        __getattr__("__all__")
        return sorted(globals())
