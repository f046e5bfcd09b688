"""Calls coord's checks for other libraries at every line of the import of the modules that the arguments name.

Prints the modules whose imports were traced.
"""

import importlib
import sys
import types

from coord._client.loop import Loop
from coord._features.stopping import exits
from coord._platform import forks, green_threads
from coord._process import exit_threads, frameworks


def inspect(frame, event, argument):
    if frame.f_code.co_name != "<module>" or frame.f_globals.get("__name__") not in names:
        return None
    seen.add(frame.f_globals["__name__"])
    assert frameworks.role() is None
    assert frameworks._task_child() is None  # `role` hides its errors
    assert not forks.is_multiprocessing_child()
    assert not exit_threads.has_children()
    assert not green_threads.is_gevent_patched()
    assert not Loop.must_not_wait(types.SimpleNamespace(dispatcher=types.SimpleNamespace(thread=None)))
    green_threads.on_this_hub(print)
    exits._hook_into_child_exit()
    return inspect


names = sys.argv[1:]
seen = set()
sys.settrace(inspect)
for name in names:
    importlib.import_module(name)
print(*sorted(seen))
