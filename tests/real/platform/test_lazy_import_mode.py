"""`import coord` loads the whole library even if the interpreter makes every import lazy."""

import subprocess
import sys

from support.waiting import MAX_WAIT

LOADED = """
import sys
import coord
coord.__name__
print(*sorted(name for name in sys.modules if name.partition(".")[0] in ("coord", "cronsim", "msgpack", "zmq")))
"""

FILTERED = """
import sys
sys.set_lazy_imports_filter(lambda importer, imported, names: imported != "colorsys")
import coord
coord.__name__
import colorsys, this
print("colorsys" in sys.modules, "this" in sys.modules)
"""


def run(mode, source):
    command = [sys.executable, "-X", f"lazy_imports={mode}", "-c", source]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=MAX_WAIT).stdout.split()


def test_the_same_modules_are_loaded():
    assert run("all", LOADED) == run("normal", LOADED)


def test_the_application_keeps_its_filter_and_its_lazy_imports():
    assert run("all", FILTERED) == ["True", "False"]


def test_no_filter_is_installed_in_the_normal_mode():
    assert run("normal", "import sys, coord; print(sys.get_lazy_imports_filter())") == ["None"]
