"""Most of a short command's time goes into imports, so it loads only what it uses. A long command loads everything."""

import ast
import json
import subprocess
import sys
from pathlib import Path

import pytest

import coord.cli
from coord.cli.commands import build_parser
from support.command_line import environment
from support.slow import slow
from support.waiting import MAX_WAIT

#: Runs the command, and then prints the loaded modules, and the lazy imports that are pending in coord's modules.
REPORT = """
import atexit, json, runpy, sys, types

@atexit.register
def report():
    modules = dict(sys.modules)
    ours = [(name, vars(module)) for name, module in modules.items() if name.startswith("coord.")]
    pending = [name for name, found in ours if any(type(value) is types.LazyImportType for value in found.values())]
    print(json.dumps([list(modules), pending]))

sys.argv[0] = "coord"
runpy.run_module("coord", run_name="__main__")
"""
#: Each of these loads much of the library, or a large package.
LARGE = {
    "asyncio",
    "zmq",
    "ssl",
    "coord._client.view",
    "coord._consensus.raft.messages",
    "coord._backends.control.client",
}


@pytest.fixture
def run(tmp_path):
    def run(line, code, **variables):
        arguments = [sys.executable, "-c", REPORT, *line.split()]
        done = subprocess.run(
            arguments, capture_output=True, text=True, env=environment(**variables), cwd=tmp_path, timeout=MAX_WAIT
        )
        assert done.returncode == code, done.stderr
        loaded, pending = json.loads(done.stdout.splitlines()[-1])
        assert "coord.cli.commands" in loaded
        return set(loaded), pending

    return run


@pytest.mark.parametrize(
    ("line", "code"),
    [("--help", 0), ("--version", 0), ("bogus", 2), ("completion bash", 0), ("node --help", 0), ("lock run", 2)],
)
def test_help_and_usage_errors_load_only_the_parsers(run, line, code):
    loaded, _ = run(line, code)
    assert not loaded & LARGE


@pytest.mark.parametrize(
    ("line", "unused"),
    [
        ("get k", "coord._client.loop"),
        ("export", "coord._client.loop"),
        ("register ls", "coord._client.loop"),
        ("status", "coord._client.loop"),
        ("once ls", "coord._member.replica"),
    ],
)
def test_a_short_command_resolves_its_lazy_imports_but_does_not_load_the_library(run, line, unused):
    loaded, pending = run(line, 2)  # no group is selected
    assert unused not in loaded and not pending


@pytest.mark.parametrize(
    "line",
    [
        "demo",
        "node",
        "bench put",
        "worker app:here",
        "watch k",
        "lock run name -- true",
        "once run name key -- true",
        "run-if-leader -- true",
        "move --to etcd://host",
    ],
)
def test_a_command_that_runs_something_or_watches_is_marked(line):
    assert build_parser(line.split()[0]).parse(line.split()).keeps_running


def imported_in_functions(module):
    source = Path(coord.cli.__file__).parents[2].joinpath(*module.split(".")).with_suffix(".py")
    nodes = ast.walk(ast.parse(source.read_bytes())) if source.exists() else ()
    functions = [node for node in nodes if isinstance(node, ast.FunctionDef)]
    return {node.module for function in functions for node in ast.walk(function) if isinstance(node, ast.ImportFrom)}


@pytest.mark.parametrize(("line", "mode"), [("watch k", "normal"), *slow(("status -w", "normal")), ("watch k", "all")])
def test_a_long_command_loads_everything_first(run, line, mode):
    loaded, pending = run(line, 2, PYTHON_LAZY_IMPORTS=mode)
    assert "coord._public" in loaded and not pending
    modules = [name for name in loaded if name.startswith("coord.cli.") and name != "coord.cli.commands"]
    later = {target for module in modules for target in imported_in_functions(module)} - loaded
    assert all(name.startswith("coord._backends.postgres.") for name in later), later


APPLICATION = """
import os, sys
import coord, colorsys
assert "colorsys" in sys.modules and "from_env" in coord.__all__ and coord.Lock.__module__ == "coord"
assert (sys.get_lazy_imports(), sys.get_lazy_imports_filter()) == ("normal", None)
assert "prometheus_client" not in sys.modules  # the application may still set its variables
os.mkdir("imported")
"""


def test_a_workers_application_is_imported_as_in_any_other_process(run, tmp_path):
    (tmp_path / "app.py").write_text(APPLICATION)
    _, pending = run("worker app:absent", 2)
    assert (tmp_path / "imported").exists() and not pending
