"""The internals pages, CONTRIBUTING.md, the table of formats and the generated API reference match the source."""

import ast
import re
import runpy
from pkgutil import resolve_name

import pytest

import coord
import coord.aio
from coord._backends.control import protocol, state_export
from coord._consensus.machine import state_snapshot
from coord._consensus.storage import acceptor, directory, records, snapshots
from coord._consensus.wire import version
from pure.repository.sources import SOURCES, imports, within
from support.checkout import ROOT
from support.pages import DOCS, PAGES, functions, read

#: As docs/internals/storage.md names them.
FORMATS = {
    "frames between members and with clients": version.NEWEST,
    "log segments": records.FORMAT_VERSION,
    "identity of a data directory": directory.FORMAT_VERSION,
    "the acceptor's snapshot": acceptor.FORMAT_VERSION,
    "snapshot files": snapshots.FORMAT_VERSION,
    "the state in a snapshot": state_snapshot.FORMAT_VERSION,
    "saved snapshots (`coord snapshot save`)": state_export.FORMAT_VERSION,
    "the control socket": protocol.VERSION,
}
CONTRIBUTING = (ROOT / "CONTRIBUTING.md").read_text(encoding="utf-8")


def section(page: str, title: str) -> str:
    return read(page).partition(f"\n## {title}\n")[2].partition("\n## ")[0]


@pytest.mark.parametrize("text", [read("architecture"), CONTRIBUTING], ids=["inside", "contributing"])
def test_every_function_that_is_named_exists(text: str) -> None:
    named = list(functions(text))
    assert named
    for module, name in named:
        assert callable(resolve_name(f"{module}:{name}")), f"{module} {name}"


def test_the_links_in_contributing_resolve() -> None:
    """The build of the site checks the anchors too, but is not one of the quick tests."""
    assert [path for path in re.findall(r"\]\(([^)#]+)", CONTRIBUTING) if not (ROOT / path).exists()] == []


@pytest.mark.parametrize("page", PAGES)
def test_links_to_the_sources_resolve(page: str) -> None:
    for target in re.findall(r"\]\((\.\./[^)#]+)", read(page)):
        assert (PAGES[page].parent / target).exists(), target


def test_packages_import_in_the_order_of_the_page() -> None:
    """The table in architecture.md is the only definition of the import layers."""
    rows = {}
    for number, cell in re.findall(r"^\| (\d+) \| (.*?) \|", section("architecture", "Packages"), re.MULTILINE):
        for path in re.findall(r"`(coord/[\w/]+)(?:\.py)?`", cell):
            rows[path.replace("/", ".")] = int(number)

    def row(module: str) -> int:
        return rows[max((package for package in rows if within(module, package)), key=len)]

    found = {
        (name, target)
        for name, path in SOURCES.items()
        if name != "coord"
        for target in imports(path)
        if within(target, "coord") and target != "coord" and row(target) > row(name)
    }
    assert not found


def test_every_decision_that_a_comment_cites_is_explained() -> None:
    sources = [path.read_text(encoding="utf-8") for path in SOURCES.values()]
    cited = {
        title for source in sources for title in re.findall(r'"([^"\n]+)" in (?:docs/internals/)?design\.md', source)
    }
    assert cited
    assert cited <= set(re.findall(r"^### (.+)", section("design", "Decisions"), re.MULTILINE))


def test_every_page_and_heading_that_the_source_cites_exists() -> None:
    sources = "".join(path.read_text(encoding="utf-8") for path in SOURCES.values())
    cited = re.findall(r'(?:"([^"\n]+)" in )?(docs/[\w/-]+\.md)', sources)
    assert cited
    for heading, path in cited:
        assert f"# {heading}" in (ROOT / path).read_text(encoding="utf-8"), (heading, path)


def test_the_documented_format_versions_match_the_source() -> None:
    told = re.findall(r"^\| ([^|]+) \| (\d+) \|", section("storage", "Formats"), re.MULTILINE)
    assert {name: int(number) for name, number in told} == FORMATS


def test_the_api_reference_has_every_public_name() -> None:
    topics = "".join(read(page) for page in PAGES if page.startswith("api-"))
    assert sorted(re.findall(r"^### `coord\.(\w+)`$", topics, re.MULTILINE)) == sorted(coord.__all__)
    # The exceptions have their own page, and `T` is a type variable.
    expected = [name for name in coord.aio.__all__ if name != "T" and not hasattr(coord.errors, name)]
    assert sorted(re.findall(r"^### `coord\.aio\.(\w+)`$", read("api-asyncio"), re.MULTILINE)) == sorted(expected)


def test_each_name_of_a_tuple_assignment_is_an_attribute() -> None:
    attributes = runpy.run_path(str(DOCS / "generate_api.py"))["attributes"]
    source = "class Pair:\n    def __init__(self):\n        #: A comment.\n        self.first, self._second = 1, 2\n"
    attributes.__globals__["parse"] = lambda _: (source.splitlines(), ast.parse(source))
    assert [name for name, _ in attributes("pair", ast.parse(source).body[0])] == ["first", "_second"]


def test_the_api_reference_has_no_internal_attributes() -> None:
    topics = "".join(read(page) for page in PAGES if page.startswith("api-"))
    assert re.findall(r"^- `(\(?_.*?|drains)`", topics, re.MULTILINE) == []


def test_contributing_lists_every_page_for_contributors() -> None:
    listed = re.findall(r"^- \[.+?\]\((docs/internals/.+?)\)", CONTRIBUTING, re.MULTILINE)
    assert sorted(ROOT / path for path in listed) == sorted((DOCS / "internals").glob("*.md"))


def test_docstrings_are_converted_to_markdown() -> None:
    markdown = runpy.run_path(str(DOCS / "generate_api.py"))["markdown"]
    docstring = "Find <a> or `<b>`.\n\n    if x:\n        y()\n\nkey, ttl: one\n    two.\nRaises KeyError."
    assert list(markdown(docstring)) == [
        "Find \\<a> or `<b>`.",
        "```python\nif x:\n    y()\n```",
        "- `key`, `ttl`: one\n  two.\n\nRaises KeyError.",
    ]
