"""`import coord` loads the whole library, so a process survives the replacement or removal of the package."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import coord
from coord.cli import commands
from support.checkout import search_path

PROGRAMS = Path(__file__).with_name("programs")


def run(
    script: str, *arguments: object, flags: tuple[str, ...] = (), path: str | None = None, workdir: Path | None = None
) -> str:
    """Run a script in a new process in `workdir`, and return its combined stdout and stderr."""
    done = subprocess.run(
        [sys.executable, *flags, "-c", script, *map(str, arguments)],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env={**os.environ, "PYTHONPATH": path or search_path()},
        cwd=workdir,
        text=True,
        check=False,
    )
    return done.stdout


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


def test_taking_over_the_member_imports_nothing(tmp_path: Path) -> None:
    """A deployment may have replaced the package before the takeover, which runs on a background thread."""
    assert run(TAKE_OVER, tmp_path / "data") == "\n"


NO_ZONES = """
import sys
opened = []
sys.addaudithook(lambda event, arguments: event == "open" and opened.append(str(arguments[0])))
import coord, zoneinfo
from coord._records.timetable import Timetable
def loaded():
    return "tzdata" in sys.modules or any(path.startswith(zoneinfo.TZPATH) for path in opened)
Timetable("0 2 * * *", "UTC")
print(loaded())
Timetable("0 2 * * *", "Europe/Berlin")
print(loaded())
"""


def test_a_time_zone_is_loaded_only_for_a_schedule_that_needs_it() -> None:
    """Minimal containers and frozen applications have no time zone database."""
    assert run(NO_ZONES).split() == ["False", "True"]


def installed(workdir: Path) -> Path:
    """A copy of the package that a test may change."""
    return Path(shutil.copytree(Path(coord.__file__).parent, workdir / "site" / "coord"))


UNREADABLE = """
import logging, shutil, sys, coord
from pathlib import Path
site = Path(sys.argv[1])
assert site in Path(coord.__file__).parents
sys.path[:] = [entry for entry in sys.path if "-packages" not in entry]
shutil.rmtree(site)
logging.basicConfig(format="%(levelname)s %(message)s")
with coord.open("a", data_dir="data") as here, here.lock("l"):
    here.config["k"] = 1
    print(here.once("job", key="today")(lambda: "done")(), here.register("r").increment())
try:
    coord.Node(metrics=0).start()
except coord.ConfigurationError as error:
    print(error)
"""


def test_a_daemon_works_after_it_loses_access_to_the_package(tmp_path: Path) -> None:
    """Dropping privileges has the same effect on imports as removing the files, and needs no root."""
    site = installed(tmp_path).parent
    warning, result, error = run(UNREADABLE, site, path=str(site), workdir=tmp_path).splitlines()
    assert warning.startswith("WARNING") and "without metrics" in warning
    assert result == "done 1"
    assert "Import coord.metrics.http" in error


REPLACED = """
import sys, coord
from pathlib import Path
package, release = Path(sys.argv[1]), sys.argv[2]
assert package.samefile(Path(coord.__file__).parent)
if release:
    (package / "_version.py").write_text(f"__version__ = {release!r}")
else:
    package.rename(package.parent / "old")
coord.Client("etcd://127.0.0.1:1")
"""


def test_the_etcd_backend_is_not_loaded_from_another_release(tmp_path: Path) -> None:
    pytest.importorskip("urllib3")
    package = installed(tmp_path)
    for release, message in (("99.0.dev1", "release 99.0.dev1 is installed now"), ("", "can no longer read")):
        last_line = run(REPLACED, package, release, path=str(package.parent), workdir=tmp_path).splitlines()[-1]
        assert last_line.startswith("ImportError") and message in last_line


def test_a_fork_waits_until_the_etcd_backend_is_loaded() -> None:
    """A child could never import a module that its parent was in the middle of importing."""
    pytest.importorskip("urllib3")
    script = (PROGRAMS / "fork_during_etcd_import.py").read_text()
    assert run(script, flags=("-Wignore:This process",)) == "0\n"


ANNOTATIONS = """
import coord, os, typing
for function, name in ((coord.connect, "keys"), (coord.Client.status, "return"), (coord.Coordinator.lock, "return")):
    if not os.fork():  # so that one evaluation cannot load anything for the next
        print(typing.get_type_hints(function)[name], flush=True)
        os._exit(0)
    os.wait()
"""


def test_annotations_can_be_evaluated_before_a_coordinator_exists() -> None:
    lines = run(ANNOTATIONS).splitlines()
    assert len(lines) == 3 and all("coord." in line and "Error" not in line for line in lines), lines


def test_each_command_is_listed_with_its_module():
    def names(parser):
        return list(parser._subparsers._group_actions[0].choices)

    assert names(commands.build_parser()) == list(commands.COMMANDS)
    assert all(name in names(commands.build_parser(name)) for name in commands.COMMANDS)


def test_the_help_groups_the_commands():
    text = commands.build_parser().format_help()
    assert all(
        part in text for part in ("Everyday use ---\n    status ", "group ---\n    members ", "Advanced ---\n    txn ")
    )


def test_an_application_that_is_named_like_the_command_gets_the_public_names():
    script = "import sys; sys.argv[0] = 'bin/coord'; from coord import *; print(Lock.__module__, open.__module__)"
    assert run(script) == "coord coord._entry_points.opening\n"
