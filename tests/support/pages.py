"""Reads the documentation pages, and runs their code blocks."""

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import coord
from support.checkout import ROOT
from support.fork_server import run_forked
from support.waiting import LONG_WAIT

DOCS = ROOT / "docs"
#: The path of each page by its file name without the suffix, which is unique.
PAGES = {path.stem: path for path in sorted(DOCS.rglob("*.md"))}
#: Warnings that coord logs when other processes starve it of CPU time.
_BUSY = re.compile(
    r".*: (the background thread woke [\d.]+ s late, .*the application holds the GIL.*\."
    r"|(still )?cannot use its group: .*|its group is available again\.)\n?"
)


def read(name: str) -> str:
    """Return the text of the page `name`."""
    return PAGES[name].read_text(encoding="utf-8")


def blocks(text: str, language: str = "python") -> list[str]:
    """Return the code blocks in `language`, in order."""
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.MULTILINE | re.DOTALL)


def inline(page: str, start: str) -> str:
    """Return the page's first line of a shell block, or else its first inline code, that starts with `start`."""
    text = read(page)
    found = "".join(blocks(text, "sh")).splitlines() + re.findall(r"(?<!`)`([^`\n]+)`", text)
    return next(code for code in found if code.startswith(start))


def functions(text: str) -> Iterator[tuple[str, str]]:
    """Yield the module and name of each `Class.method()` in the text. The module is the last file linked before it."""
    module = ""
    for path, name in re.findall(r"\]\((?:\.\./)*([\w/]+)\.py\)|`([\w.]+)\(\)`", text):
        if path:
            module = ("" if path.startswith("coord/") else "coord.") + path.replace("/", ".")
        else:
            yield module, name


def output(code: str, directory: Path) -> str:
    """Run the code as a script in `directory`, and return its stdout. It must succeed without warnings."""
    (directory / "main.py").write_text(code)
    return run_shell("python -W error main.py", directory)


def forked_output(code: str, directory: Path) -> str:
    """Like `output`, but cheaper. The script starts with coord already imported."""
    script = directory / "main.py"
    script.write_text(code)
    done = run_forked(script, env={**shell_variables(directory), "PYTHONWARNINGS": "error"}, cwd=directory)
    return _checked_output(code, done)


def run_shell(block: str, directory: Path) -> str:
    """Run a shell block in `directory`, and return its stdout. Every line must succeed."""
    done = subprocess.run(
        ["/bin/sh", "-e"],
        input=block,
        capture_output=True,
        text=True,
        env=shell_variables(directory),
        cwd=directory,
        timeout=LONG_WAIT,
        check=False,
    )
    return _checked_output(block, done)


def _checked_output(source: str, done: subprocess.CompletedProcess[str]) -> str:
    assert done.returncode == 0 and not without_load_warnings(done.stderr), (
        f"{source}\nexited with {done.returncode}:\n{done.stderr}"
    )
    return done.stdout


def without_load_warnings(errors: str) -> str:
    """Remove the warnings that coord logs on an overloaded machine."""
    return "".join(line for line in errors.splitlines(keepends=True) if not _BUSY.fullmatch(line))


def shell_variables(directory: Path) -> dict[str, str]:
    """Return an environment whose `coord` and `python` are those under test. Creates wrappers in `directory`."""
    programs = directory / ".programs"
    programs.mkdir(exist_ok=True)
    for name, arguments in (("python", ""), ("coord", "-m coord.cli")):
        (programs / name).write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} {arguments} "$@"\n')
        (programs / name).chmod(0o755)
    plain = {name: value for name, value in os.environ.items() if not name.startswith("COORD_")}
    return {
        **plain,
        "COORD_SINGLE_MACHINE": "1",
        "PATH": f"{programs}:{os.environ['PATH']}",
        "PYTHONPATH": str(Path(coord.__file__).parent.parent),
    }
