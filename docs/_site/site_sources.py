"""Give each linked source file or directory a page, because the project has no public repository to link to."""

import posixpath
from collections.abc import Iterator
from html import escape
from pathlib import Path

from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx

LANGUAGES = {".py": "python", ".ini": "ini", ".cfg": "ini", ".toml": "toml", ".yaml": "yaml", ".yml": "yaml"}


def page_of(path: str) -> str:
    """Return the name of the page for a path. It has no leading dot, because uploads omit hidden directories."""
    return f"source/{path.lstrip('.')}"


def link_to_sources(app: Sphinx, doctree: nodes.document) -> None:
    """Point the links to files and directories at their pages, and record those paths."""
    page = app.env.docname
    linked = set()
    for node in [*doctree.findall(addnodes.download_reference), *doctree.findall(addnodes.pending_xref)]:
        if node.get("refdomain") == "doc":
            continue
        path = posixpath.normpath(posixpath.join(posixpath.dirname(page), node["reftarget"]))
        # Sphinx reports a missing target.
        if path.startswith("..") or not (app.srcdir / path).exists():
            continue
        linked.add(path)
        uri = app.builder.get_relative_uri(page, page_of(path))
        node.replace_self(nodes.reference("", "", *node.children, refuri=uri, internal=True))
    app.env.metadata[page]["sources"] = sorted(linked)


def children(directory: Path) -> list[Path]:
    return sorted(path for path in directory.iterdir() if not path.name.startswith((".", "__pycache__")))


def listing(app: Sphinx, directory: str, published: set[str]) -> str:
    """Return the HTML list of a directory's files, with a link for each file that has a page."""
    items = []
    for child in children(app.srcdir / directory):
        path = f"{directory}/{child.name}"
        item = escape(child.name + "/" * child.is_dir())
        if path in published:
            item = f'<a href="{app.builder.get_relative_uri(page_of(directory), page_of(path))}">{item}</a>'
        items.append(f"<li>{item}</li>")
    return f"<p>This directory of the repository contains these files:</p><ul>{''.join(items)}</ul>"


def source_pages(app: Sphinx) -> Iterator[tuple[str, dict[str, str], str]]:
    """Yield the name, context and template of each page."""
    published = {path for metadata in app.env.metadata.values() for path in metadata.get("sources", ())}
    # An example is published with all its files. Doing that for the packages would publish the whole source.
    for example in [path for path in published if path.startswith("examples/")]:
        for pattern in ("*.py", "*.yml", "*.yaml", "*.txt", "Dockerfile"):
            for file in (app.srcdir / example).glob(f"**/{pattern}"):
                published.add(file.relative_to(app.srcdir).as_posix())
                published.add(file.parent.relative_to(app.srcdir).as_posix())
    for path in sorted(published):
        file = app.srcdir / path
        if file.is_dir():
            body = listing(app, path, published)
        else:
            text = file.read_text(encoding="utf-8")
            body = app.builder.highlighter.highlight_block(text, LANGUAGES.get(file.suffix, "text"), force=True)
        yield page_of(path), {"title": escape(path), "body": f"<h1>{escape(path)}</h1>{body}"}, "page.html"


def setup(app: Sphinx) -> None:
    app.connect("doctree-read", link_to_sources, priority=400)  # before Sphinx collects the files as downloads
    app.connect("html-collect-pages", source_pages)
