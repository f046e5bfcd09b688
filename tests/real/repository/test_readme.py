"""The README's code runs, and its links resolve."""

from __future__ import annotations

import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import coord
from support.exposition import fetch
from support.pages import DOCS, PAGES, ROOT, blocks, read, shell_variables, without_load_warnings
from support.ports import free_port
from support.waiting import until

pytestmark = pytest.mark.quick

README = (ROOT / "README.md").read_text(encoding="utf-8")


def test_the_first_example_in_two_terminals(tmp_path: Path) -> None:
    """Run the example from a file, and pasted into an interpreter, where a blank line ends a block."""
    readme = README.replace("9464", str(free_port()))
    (tmp_path / "main.py").write_text(blocks(readme)[0])
    curl, *shown = blocks(readme, "console")[1].splitlines()
    url, pattern = re.fullmatch(r"\$ curl -s (\S+) \| grep '(.+)'", curl).groups()
    variables = {**shell_variables(tmp_path), "PYTHONSTARTUP": "", "PYTHONUNBUFFERED": "1"}
    logs = [tmp_path / "saved", tmp_path / "pasted"]

    def reports(log: Path) -> list[str]:
        line = r"report for \d{4}-\d\d-\d\d \d\d:\d\d:\d[02468]\+00:00 goes to everyone"
        return re.findall(line, log.read_text())

    def scrape() -> list[str]:
        return [line for line in fetch(url).splitlines() if re.search(pattern, line)]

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
        until(lambda: scrape() == shown, "the metrics that the README shows", interval=0.2)
        first.kill()
        until(lambda: leads(logs[1]), "the second process leads")
        before = len(reports(logs[1]))
        until(lambda: len(reports(logs[1])) > before, "the second process continues")
        shown[-1] = shown[-1].replace("1.0", "2.0")
        until(lambda: scrape() == shown, "the second process serves the metrics", interval=0.2)
        assert "<html" in fetch(re.search(r"the dashboard at <(.+?)>", readme)[1])

        with coord.from_env(data_dir=tmp_path / "shared", registry=None) as here, here.lock("reports"):
            waiting = r'coord_named_lock_waiters{.*name="reports".*} 1'
            until(lambda: re.search(waiting, fetch(url)), "the report waits for the lock", interval=0.2)
            put = re.search(r"`\.venv/bin/(coord put .+?)`", readme)[1]
            subprocess.run(put.split(), env=variables, cwd=tmp_path, check=True)
        until(lambda: "goes to ada" in logs[1].read_text(), "the report has the new recipient")


@pytest.mark.parametrize("target", sorted(set(re.findall(r"\]\((?!https?:)([^)#]+)", README))))
def test_links_resolve(target: str) -> None:
    assert (ROOT / target).is_file()


def test_the_results_match_the_performance_page() -> None:
    results = re.findall(r"\| ([\d.,]+)[^|]*\| \w+: ([\d.,]+)", README)
    rows = [re.findall(r"\d[\d.,]*", line) for line in read("performance").splitlines() if line.startswith("|")]
    assert results
    for ours, theirs in results:
        assert any(ours in row and theirs in row[row.index(ours) + 1 :] for row in rows), (ours, theirs)


def test_the_readme_and_the_index_require_the_same_eight_pages() -> None:
    link = r"guides/([\w-]+)\.md\)"
    required = re.findall(link, read("index").partition("\n## Required reading\n")[2].partition("\n## ")[0])
    assert len(required) == 8
    assert re.findall(rf"(?m)^\d\. .*{link}", README) == required


def test_the_example_applications_are_shown_with_all_their_modules() -> None:
    shown = {ROOT / path for path in re.findall(r"\]\(\.\./\.\./([^)]+)", read("example-apps"))}
    for name in ("fastapi_app", "django_app", "kubernetes"):
        assert set((ROOT / "examples" / name).rglob("*.py")) <= shown


def test_the_index_lists_every_page_once() -> None:
    index = read("index").partition("\n## Required reading\n")[2]
    listed = re.findall(r"\]\(([\w/-]+)\.md\)", index)
    # These pages only link to the place of their text. CONTRIBUTING.md lists the pages for contributors.
    moved = ["advanced/bootstrapping", "reference/changes"]
    pages = [path for path in PAGES.values() if path.parent.name != "internals"]
    assert sorted(DOCS / f"{name}.md" for name in ["index", *listed, *moved]) == sorted(pages)
