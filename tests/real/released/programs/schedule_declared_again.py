"""Declares a schedule and a set again by a reload, and replaces both from another file with `replace=True`."""

import importlib
import sys
from pathlib import Path

import coord

SOURCE = """
from __main__ import here

@here.schedule("cleanup", "@yearly", replace={replace})
def cleanup():
    return __name__

@here.schedule_set("reminders", replace={replace})
def remind(item):
    pass
"""

here = coord.from_env(data_dir="shared")
Path("orders.py").write_text(SOURCE.format(replace=False))
Path("tickets.py").write_text(SOURCE.format(replace=True))
sys.path.insert(0, str(Path.cwd()))
importlib.reload(importlib.import_module("orders"))
tickets = importlib.import_module("tickets")
with here:
    print(tickets.cleanup())
    print("exiting")
