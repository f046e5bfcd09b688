"""What the README says is so: its code runs, its links lead somewhere, its figures are those of the pages it names."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

import coord
from coord.cli.commands import build_parser
from pages import DOCS, PATIENCE, ROOT, blocks, complaints, output, read, shell_variables

README = (ROOT / "README.md").read_text(encoding="utf-8")
PYTHON, SHELL = blocks(README), blocks(README, "sh")


def test_the_two_commands_to_begin_with_are_one_line_each_and_come_first() -> None:
    assert [block.strip() for block in SHELL] == [
        "python3 -m venv .venv && .venv/bin/pip install . && .venv/bin/coord demo",
        "python3 -m venv .venv && .venv/bin/pip install tox && .venv/bin/tox",
    ]
    assert README.index(SHELL[1]) < README.index("\n## ")
    assert build_parser().parse(["demo"]).func


def test_the_first_code_is_short_and_there_is_no_other() -> None:
    (code,) = PYTHON
    assert len([line for line in code.splitlines() if line]) == 10


def check_reports(printed: list[str]) -> None:
    """One for each second that the calls went on; a busy machine may skip some, and none comes twice."""
    assert len(printed) > 1 and len(set(printed)) == len(printed), printed
    assert all(re.fullmatch(r"report of \d\d:\d\d:\d\d", line) for line in printed)


def test_the_first_code_runs_as_it_is(tmp_path: Path) -> None:
    check_reports(output(PYTHON[0], tmp_path).splitlines())


def test_the_first_code_can_be_pasted_into_an_interpreter(tmp_path: Path) -> None:
    """It takes a blank line for the end of a block, wherever that is."""
    done = subprocess.run(
        [sys.executable, "-q", "-i"],
        input=PYTHON[0],
        capture_output=True,
        text=True,
        env={**shell_variables(tmp_path), "PYTHONSTARTUP": ""},
        cwd=tmp_path,
        timeout=PATIENCE,
        check=False,
    )
    # Prompts are written there, too.
    errors = complaints(re.sub(r"^(?:(?:>>>|\.\.\.) )+\n?", "", done.stderr, flags=re.MULTILINE))
    assert done.returncode == 0 and not errors, done.stderr
    check_reports(done.stdout.splitlines())


@pytest.mark.parametrize("target", sorted(set(re.findall(r"\]\((?!https?:)([^)#]+)", README))))
def test_a_link_leads_somewhere(target: str) -> None:
    assert (ROOT / target).is_file()


def test_every_page_has_a_line_in_the_table() -> None:
    listed = re.findall(r"^\| \[([\w-]+)\]\(docs/([\w-]+)\.md\) \| ", README, re.MULTILINE)
    assert all(name == target for name, target in listed)
    assert sorted(name for name, _ in listed) == sorted(page.stem for page in DOCS.glob("*.md"))


def test_the_figures_are_those_of_the_page_that_has_them_all() -> None:
    section = README.partition("## Figures")[2].partition("\n## ")[0]
    figures = re.findall(r"\b\d[\d.,]*(?:/s| ms| s)", section)
    assert len(figures) == 8
    assert [figure for figure in figures if figure not in read("performance")] == []


def test_the_limits_are_the_defaults() -> None:
    options = coord.Options()
    said = f"{options.max_state_bytes >> 20} MiB by default, with values up to {options.max_value_bytes >> 10} KiB"
    assert said in README
