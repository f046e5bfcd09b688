"""Programs that were written for the previous release find every name, parameter, flag and route that they may use."""

import json
import subprocess
import sys
from importlib.util import find_spec
from types import ModuleType

import pytest

import coord
import coord.aio
from real.released.comparison import broken
from real.released.manual import Manual
from real.released.python_names import describe_module
from support.checkout import ROOT, search_path
from support.command_line import environment
from support.waiting import LONG_WAIT


def test_the_recorded_api_still_exists(tmp_path):
    if missing := [name for name in ("celery", "django", "flask") if not find_spec(name)]:
        pytest.skip(f"needs {', '.join(missing)}")
    # The check configures Django, so it needs its own process.
    command = [sys.executable, "-Wignore", "-c", "from real.released.api import check; check()"]
    variables = environment(PYTHONPATH=search_path())
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=2 * LONG_WAIT)
    assert done.returncode == 0, done.stderr


def changes(old, new):
    """Return the breaks between the sources of two releases of the module `m`."""

    def describe(source):
        module = ModuleType("m")
        exec(source, vars(module))
        return json.loads(json.dumps({"modules": {"m": describe_module(module)}, "commands": {}, "names": {}}))

    return list(broken(describe(old), describe(new)))


@pytest.mark.parametrize(
    ("old", "new", "line"),
    [
        ("def f(ttl=10): ...", "def f(ttl=20): ...", "m.f: the default of ttl is 20 instead of 10"),
        ("def f(ttl=None): ...", "def f(ttl=object()): ...", "m.f: the default of ttl is an object instead of None"),
        ("def f(cached=False): ...", "def f(cached=True): ...", "m.f: the default of cached is True instead of False"),
        ("def f(ttl=None): ...", "def f(ttl): ...", "m.f: parameter ttl no longer has a default"),
        ("class A(TimeoutError): ...", "class A(OSError): ...", "m.A is no longer a subclass of TimeoutError"),
        ("class A:\n def f(self): ...", "class A:\n async def f(self): ...", "m.A.f is now async"),
        ("class A:\n async def f(self): ...", "class A:\n def f(self): ...", "m.A.f is no longer async"),
        ("def f() -> Coroutine[Any, Any, int]: ...", "def f() -> int: ...", "m.f is no longer async"),
        ("class A:\n def f(self): ...", "class A: ...", "m.A.f is gone"),
        ("class A:\n f = property()", "class A:\n async def f(self): ...", "m.A.f is now a function"),
    ],
)
def test_a_break_is_noticed(old, new, line):
    assert changes(old, new) == [line]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("def f(ttl=10, value=object()): ...", "def f(ttl=10.0, value=sentinel('OMITTED'), more=1): ..."),
        ("def f(ttl): ...", "def f(ttl=10): ..."),
        ("class A(OSError): ...", "class A(TimeoutError): ..."),
        ("async def f(): ...", "def f() -> Coroutine[Any, Any, None]: ..."),
    ],
)
def test_a_compatible_change_is_accepted(old, new):
    assert not changes(old, new)


def test_only_what_the_reference_lists_is_recorded():
    manual = Manual("\n".join(page.read_text("utf-8") for page in (ROOT / "docs/reference").glob("api*.md")))
    names = ["Coordinator", "Hold", "Keys", "Leadership", "LockTimeout", "Watch"]
    found = describe_module(coord, names, manual)
    members = {f"{name}.{member}" for name in names for member in found[name]["class"]}
    assert members >= {"Coordinator.lock", "Hold.downgrade", "Keys.__init__", "Keys.load", "Leadership.held"}
    assert not members & {"Hold.__init__", "Keys.admits", "Keys.refresh", "Leadership.downgrade", "Watch.put"}
    assert found["Leadership"]["bases"] == ["Hold"]
    assert {"CoordError", "TimeoutError"} <= set(found["LockTimeout"]["bases"])
    assert describe_module(coord.aio, ["Lock"], manual)["Lock"]["class"]["acquire"]["async"]
