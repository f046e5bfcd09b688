"""Finds the objects of gunicorn and RQ, neither of which has a global that refers to them. Add no further uses."""

import gc
import os
import sys
import threading
import traceback
import weakref
from contextlib import suppress
from typing import Any

from coord._platform import gil

_found: dict[tuple[int, type, bool], list[weakref.ref[Any]]] = {}


def instances(module: str, name: str) -> list[Any]:
    """Return the instances of a framework's class, without importing the framework.

    The search scans the heap, so it runs once per process. It finds nothing if the interpreter does not support it.
    Without the GIL, only the main thread can search its own stack, so its first call repeats another thread's search.
    """
    if (base := getattr(sys.modules.get(module), name, None)) is None:
        return []
    is_complete = not gil.IS_OPTIONAL or threading.get_ident() == threading.main_thread().ident
    if (key := (os.getpid(), base, True)) not in _found and (key := (os.getpid(), base, is_complete)) not in _found:
        _found[key] = _search(base, module.partition(".")[0])
    return [obj for reference in _found[key] if (obj := reference()) is not None]


def _search(base: type, package: str) -> list[weakref.ref[Any]]:
    classes = [base]
    for each in classes:
        classes += each.__subclasses__()
    candidates = []
    with suppress(AttributeError):
        candidates += gc.get_referrers(*classes)
    # The scan misses objects that were created before a `gc.freeze()`, but their methods are on a stack.
    with suppress(AttributeError):
        # Without the GIL, reading the locals of a frame that runs on another thread can crash the interpreter.
        for top in [sys._getframe()] if gil.IS_OPTIONAL else sys._current_frames().values():
            for frame, _ in traceback.walk_stack(top):
                if str(frame.f_globals.get("__name__")).partition(".")[0] == package:
                    candidates += frame.f_locals.values()
    return [weakref.ref(obj) for obj in candidates if type(obj) in classes]
