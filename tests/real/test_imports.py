"""What an import of `coord` loads, when the rest comes, and what happens if something is wrong by then.

Modules are compared by name, never by time.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import coord
from checkout import search_path


def run(
    script: str, *arguments: object, flags: tuple[str, ...] = (), path: str | None = None, folder: Path | None = None
) -> str:
    """Run a script in a process of its own, and in `folder`; returns what it printed, its last error included."""
    done = subprocess.run(
        [sys.executable, *flags, "-c", script, *map(str, arguments)],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env={**os.environ, "PYTHONPATH": path or search_path()},
        cwd=folder,
        text=True,
        check=False,
    )
    return done.stdout


#: What a program names before it makes a member or client.
TOUCH = """
import sys
before = set(sys.modules)
import coord
coord.open, coord.Node, coord.connect, coord.Client, coord.Coordinator, coord.CoordError, coord.LockLost
loaded = sys.modules.keys() - before
print(*sorted(name for name in loaded if name.split(".")[0] == "coord"))
print(*sorted(loaded & {"asyncio", "dataclasses", "logging", "msgpack", "prometheus_client", "ssl", "zmq"}))
"""
#: Each of them is short, and imports none but these.
LIGHT = """
coord coord._version coord.api coord.api.coordinator coord.client coord.errors coord.loading coord.metrics
coord.metrics.default_registry coord.node coord.opening coord.raft coord.raft.roles coord.system coord.system.forks
coord.system.interpreter coord.system.platforms
"""


def test_the_names_with_which_a_program_begins_load_little() -> None:
    assert run(TOUCH) == f"{' '.join(LIGHT.split())}\n\n"


TAKE_OVER = """
import subprocess, sys, coord
FIRST = "import sys, coord\\nwith coord.open(data_dir=sys.argv[1]):\\n    print('runs', flush=True); sys.stdin.read()"
with subprocess.Popen([sys.executable, "-c", FIRST, sys.argv[1]], stdin=-1, stdout=-1) as first:
    first.stdout.readline()
    with coord.open(data_dir=sys.argv[1]) as opened:
        before = set(sys.modules)
        first.kill()
        opened.config.put("k", 1, timeout=60)  # the only member is here now
print(*sorted(name for name in sys.modules.keys() - before if name.split(".")[0] in ("coord", "prometheus_client")))
"""


def test_a_process_has_all_that_it_needs_to_run_the_member_one_day(tmp_path: Path) -> None:
    """A deployment may have replaced the package by then, and it is another thread that starts the member."""
    assert run(TAKE_OVER, tmp_path / "data") == "\n"


MAKE = """
import sys, coord
coord.Node()
before = set(sys.modules)
print(all(hasattr(coord, name) for name in coord.__all__), *sorted(sys.modules.keys() - before))
"""


def test_once_a_member_was_made_no_name_loads_anything() -> None:
    assert run(MAKE) == "True\n"


def installed(folder: Path) -> Path:
    """A copy of the package that a test may change."""
    return Path(shutil.copytree(Path(coord.__file__).parent, folder / "site" / "coord"))


REPLACED = """
import sys, coord
from pathlib import Path
coord.Node, coord.connect
package, release = Path(sys.argv[1]), sys.argv[2]
assert package.samefile(Path(coord.__file__).parent)
if release:
    (package / "_version.py").write_text(f"__version__ = {release!r}")
else:
    package.rename(package.parent / "old")
for make in (coord.Node, coord.Coordinator, lambda: coord.connect("tcp://127.0.0.1:1")):
    try:
        make()
    except ImportError as error:
        print(error)
"""


def test_no_member_is_made_of_two_releases(tmp_path: Path) -> None:
    package = installed(tmp_path)
    for release, said in (("99.0.dev1", "release 99.0.dev1 is installed now"), ("", "can no longer read")):
        lines = run(REPLACED, package, release, path=str(package.parent), folder=tmp_path).splitlines()
        assert len(lines) == 3, lines
        assert all(said in line for line in lines), lines


def test_a_missing_library_is_told_at_the_first_name(tmp_path: Path) -> None:
    """And not only once a member is made. Without `site` there are no libraries."""
    said = run("import coord; coord.open", flags=("-S",), path=str(installed(tmp_path).parent), folder=tmp_path)
    assert said.splitlines()[-1] == "ModuleNotFoundError: No module named 'msgpack', which coord needs"


FORK = """
import os, signal, sys, threading, coord
from coord.system import forks
forks._PATIENCE = 60.0
under_way, forking = threading.Event(), threading.Event()
class Slow:
    def find_spec(name, path=None, target=None):
        if name == "coord.engine.loop":
            under_way.set()
            forking.wait(60)
sys.meta_path.insert(0, Slow)
thread = threading.Thread(target=coord.Node)
thread.start()
under_way.wait()
os.register_at_fork(before=forking.set)  # the youngest is called first
child = os.fork()
if not child:
    signal.alarm(60)
    coord.Node()
    os._exit(0)
print(os.waitpid(child, 0)[1])
thread.join()
"""


def test_a_fork_waits_until_all_is_loaded() -> None:
    """What its parent has half imported, a child could never import."""
    assert run(FORK) == "0\n"


def test_annotations_can_be_evaluated_before_anything_was_made() -> None:
    for function, name in (("connect", "keys"), ("Client.status", "return"), ("Coordinator.lock", "return")):
        said = run(f"import coord, typing; print(typing.get_type_hints(coord.{function})[{name!r}])")
        assert "coord." in said and "Error" not in said, said
