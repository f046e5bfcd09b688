"""Build the front page from the README, and the sidebar from the lists in `docs/index.md`."""

import re
from pathlib import Path
from typing import Any

from docutils import nodes
from sphinx.application import Sphinx

#: The front page has the README's introduction, and then these sections.
README_SECTIONS = ("Getting started", "A web worker", "Limits")
#: The first list of pages. The README replaces the text above it, and the sidebar always shows this list.
FIRST_LIST = "Required reading"
REDIRECT = """\
<!doctype html>
<meta charset="utf-8">
<meta http-equiv="refresh" content="0; url=docs/index.html">
<title>coord</title>
<a href="docs/index.html">The manual of coord</a>
"""


def split_sections(text: str) -> tuple[str, dict[str, str]]:
    """Return the text above the first section, and the text of each section by its heading."""
    introduction, *parts = re.split(r"(?m)^## (.+)\n", text)
    return introduction, dict(zip(parts[::2], parts[1::2], strict=True))


def front_page(root: Path) -> str:
    """Return the Markdown of the front page."""
    introduction, sections = split_sections((root / "README.md").read_text(encoding="utf-8"))
    text = introduction + "".join(f"## {heading}\n{sections[heading]}" for heading in README_SECTIONS)
    # The README's links are relative to the root, and the front page is in docs/.
    text = re.sub(r'(\]\(|<img src=")(?!\w+:)', r"\1../", text.replace("](#", "](README.md#"))
    index = (root / "docs/index.md").read_text(encoding="utf-8")
    return text + index[index.index(f"## {FIRST_LIST}\n") :]


def toctrees(index: str) -> str:
    """Return a hidden toctree for each list of pages."""
    trees = []
    for heading, text in split_sections(index)[1].items():
        if pages := re.findall(r"(?m)^- \[(.+?)\]\((.+?)\.md\)", text):
            entries = "".join(f"{title} <{page}>\n" for title, page in pages)
            trees.append(f"\n```{{toctree}}\n:caption: {heading}\n:hidden:\n\n{entries}```\n")
    return "".join(trees)


def compose_front_page(app: Sphinx, page: str, source: list[str]) -> None:
    if page == app.config.root_doc:
        app.env.note_dependency(app.srcdir / "README.md")
        source[0] = front_page(app.srcdir) + toctrees(source[0])


def allow_unlisted_page(app: Sphinx, doctree: nodes.document) -> None:
    """Exempt the pages that are outside the user's navigation. Sphinx warns about any other unlisted page."""
    page = app.env.docname
    if page.startswith("docs/internals/") or not page.startswith("docs/"):
        app.env.metadata[page]["orphan"] = True


def fold_sidebar(app: Sphinx, page: str, template: str, context: dict[str, Any], doctree: object) -> None:
    """Fold each list of the sidebar, except for the first list and the list that has the current page."""
    _, *parts = re.split(r'(?s)<p class="caption"[^>]*>(.*?)</p>', context["furo_navigation_tree"])
    folded = []
    for caption, entries in zip(parts[::2], parts[1::2], strict=True):
        state = " open" if FIRST_LIST in caption or "current-page" in entries else ""
        folded.append(f'<details{state}><summary class="caption">{caption}</summary>{entries}</details>')
    context["furo_navigation_tree"] = "".join(folded)


def write_redirect(app: Sphinx, error: Exception | None) -> None:
    if error is None:
        (app.outdir / "index.html").write_text(REDIRECT, encoding="utf-8")


def setup(app: Sphinx) -> None:
    app.connect("source-read", compose_front_page)
    app.connect("doctree-read", allow_unlisted_page)
    app.connect("html-page-context", fold_sidebar, priority=600)  # after the theme has rendered the sidebar
    app.connect("build-finished", write_redirect)
