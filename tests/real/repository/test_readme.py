"""The README's code runs, and its links resolve."""

from __future__ import annotations

import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import coord
from support.pages import DOCS, PAGES, ROOT, blocks, read, shell_variables, without_load_warnings
from support.waiting import until

README = (ROOT / "README.md").read_text(encoding="utf-8")
PYTHON = blocks(README)


def test_the_first_code_in_two_terminals(tmp_path: Path) -> None:
    """Run the example from a file, and pasted into an interpreter, where a blank line ends a block."""
    (tmp_path / "main.py").write_text(PYTHON[0])
    variables = {**shell_variables(tmp_path), "PYTHONSTARTUP": "", "PYTHONUNBUFFERED": "1"}
    logs = [tmp_path / "saved", tmp_path / "pasted"]

    def reports(log: Path) -> list[str]:
        line = r"report for \d{4}-\d\d-\d\d \d\d:\d\d:\d[02468]\+00:00 to ops@example\.com\n"
        return re.findall(line, log.read_text())

    def leads(log: Path) -> bool:
        return "this worker is the leader" in log.read_text()

    def start(log: Path, *arguments: str) -> subprocess.Popen[bytes]:
        with log.open("w") as printed, log.with_suffix(".err").open("w") as errors, open(tmp_path / "main.py") as code:
            command = [sys.executable, "-W", "error", *arguments]
            process = subprocess.Popen(command, stdin=code, stdout=printed, stderr=errors, env=variables, cwd=tmp_path)
        stack.callback(process.wait)
        stack.callback(process.kill)
        return process

    with ExitStack() as stack:
        first = start(logs[0], "main.py")
        until(lambda: reports(logs[0]), "the first report")
        until(lambda: leads(logs[0]), "the first process leads")
        start(logs[1], "-q", "-i")
        with coord.open(data_dir=tmp_path / "shared", registry=None) as here:
            until(lambda: len(here.config.keys("coord/serving/")) == 2, "both processes serve")
        # Either process may be the schedule's preferred worker.
        before = len(reports(logs[0]) + reports(logs[1]))
        until(lambda: len(reports(logs[0]) + reports(logs[1])) > before + 1, "two more reports")
        together = reports(logs[0]) + reports(logs[1])
        assert len(set(together)) == len(together)
        for log in logs:
            # The interpreter writes its prompts to stderr.
            assert not without_load_warnings(
                re.sub(r"(?:>>>|\.\.\.) ", "", log.with_suffix(".err").read_text())
            ).strip()
        assert not leads(logs[1])
        first.kill()
        until(lambda: leads(logs[1]), "the second process leads")
        before = len(reports(logs[1]))
        until(lambda: len(reports(logs[1])) > before, "the second process continues")


@pytest.mark.parametrize("target", sorted(set(re.findall(r"\]\((?!https?:)([^)#]+)", README))))
def test_links_resolve(target: str) -> None:
    assert (ROOT / target).is_file()


def test_the_front_page_has_the_same_example_and_limits() -> None:
    assert blocks(read("index")) == PYTHON
    limits = README.partition("\n## Limits\n")[2].partition("\n## ")[0]
    assert limits and limits.replace("](docs/", "](") in read("index")


def test_the_example_applications_are_shown_with_all_their_modules() -> None:
    shown = {ROOT / path for path in re.findall(r"literalinclude} \.\./\.\./(.+)", read("example-apps"))}
    for name in ("fastapi_app", "django_app", "kubernetes"):
        assert set((ROOT / "examples" / name).rglob("*.py")) <= shown


def test_the_index_lists_every_page_once() -> None:
    index = read("index").partition("\n## Core path\n")[2]
    listed = re.findall(r"\]\(([\w/-]+)\.md\)", index)
    assert sorted(DOCS / f"{name}.md" for name in ["index", *listed]) == sorted(PAGES.values())
    assert re.findall(r"^\w+/[\w-]+$", index, re.MULTILINE) == listed, "the toctrees differ from the lists"
