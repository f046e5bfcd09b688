"""The README and the index agree with the manual."""

import re

import pytest

from support.pages import DOCS, PAGES, ROOT, read

pytestmark = pytest.mark.quick

README = (ROOT / "README.md").read_text(encoding="utf-8")


@pytest.mark.parametrize("target", sorted(set(re.findall(r"\]\((?!https?:)([^)#]+)", README))))
def test_links_resolve(target: str) -> None:
    assert (ROOT / target).is_file()


def test_the_results_match_the_performance_page() -> None:
    results = re.findall(r"(?s)takes\s([\d.]+)\sms.*?against\s([\d.]+)\sms", README)
    rows = [re.findall(r"\d[\d.,]*", line) for line in read("performance").splitlines() if line.startswith("|")]
    assert results
    for ours, theirs in results:
        assert any(ours in row and theirs in row[row.index(ours) + 1 :] for row in rows), (ours, theirs)


def test_the_readme_and_the_index_require_the_same_eight_pages() -> None:
    link = r"guides/([\w-]+)\.md\)"
    required = re.findall(link, read("index").partition("\n## Required reading\n")[2].partition("\n## ")[0])
    assert len(required) == 8
    assert re.findall(rf"(?m)^\| .*{link}", README) == required


def test_the_example_applications_are_shown_with_all_their_modules() -> None:
    index = (ROOT / "examples/README.md").read_text(encoding="utf-8")
    shown = {ROOT / "examples" / path for path in re.findall(r"\]\(([^)]+)", index)}
    for name in ("fastapi_app", "django_app", "kubernetes"):
        assert set((ROOT / "examples" / name).rglob("*.py")) <= shown


def test_the_index_lists_every_page_once() -> None:
    index = read("index").partition("\n## Required reading\n")[2]
    listed = re.findall(r"\]\(([\w/-]+)\.md\)", index)
    # CONTRIBUTING.md lists the pages for contributors.
    pages = [path for path in PAGES.values() if path.parent.name != "internals"]
    assert sorted(DOCS / f"{name}.md" for name in ["index", *listed]) == sorted(pages)
