"""Warn if a link of a Markdown page is missing from the built site, or if a link on the site leads nowhere."""

import os
import re
from collections import Counter
from collections.abc import Iterator
from html import unescape
from pathlib import Path
from urllib.parse import unquote, urlsplit

from markdown_it import MarkdownIt
from markdown_it.tree import SyntaxTreeNode
from site_navigation import front_page
from sphinx.application import Sphinx
from sphinx.util import logging

logger = logging.getLogger(__name__)


def words(text: str) -> str:
    """Return the text without punctuation, because Sphinx changes quotes and dashes."""
    return " ".join(re.findall(r"\w+", text))


def text_of(node: SyntaxTreeNode) -> str:
    if node.children:
        return "".join(map(text_of, node.children))
    return " " if node.type == "softbreak" else node.content


def dropped_links(markdown: str, html: str) -> list[str]:
    """Return the text of each link that the Markdown has and the page's article lacks."""
    tree = SyntaxTreeNode(MarkdownIt().enable("table").parse(markdown))
    written = Counter(words(text_of(node)) for node in tree.walk() if node.type == "link")
    article = html.partition("<article")[2].partition("</article>")[0]
    anchors = re.findall(r"(?s)<a [^>]*href=[^>]*>(.*?)</a>", article)
    built = Counter(words(unescape(re.sub(r"<[^>]+>", "", anchor))) for anchor in anchors)
    return list(written - built)


def broken_links(site: Path) -> Iterator[tuple[Path, str]]:
    """Yield the page and target of each link or image whose file or anchor is not part of the site."""
    pages = {str(path): path.read_text(encoding="utf-8") for path in site.rglob("*.html")}
    anchors = {path: set(re.findall(r' id="([^"]+)"', html)) for path, html in pages.items()}
    files = {str(path) for path in site.rglob("*") if path.is_file()}
    for path, html in pages.items():
        for link in set(re.findall(r'<(?:a|img) [^>]*?(?:href|src)="([^"]*)"', html)):
            url = urlsplit(unescape(link))
            if url.scheme:
                continue
            target = os.path.normpath(os.path.join(os.path.dirname(path), unquote(url.path))) if url.path else path
            if target not in files or (url.fragment and unquote(url.fragment) not in anchors.get(target, ())):
                yield Path(path).relative_to(site), link


def check_links(app: Sphinx, error: Exception | None) -> None:
    if error is not None:
        return
    for page in sorted(app.env.found_docs):
        # Read the file again, so that the check also covers the extensions that change a page's source.
        markdown = (app.srcdir / f"{page}.md").read_text(encoding="utf-8")
        if page == app.config.root_doc:
            markdown = front_page(app.srcdir)
        for text in dropped_links(markdown, (app.outdir / f"{page}.html").read_text(encoding="utf-8")):
            logger.warning("The link %r is missing from the built page.", text, location=page)
    for path, link in broken_links(Path(app.outdir)):
        logger.warning("The link to %s on %s has no target on the site.", link, path)


def setup(app: Sphinx) -> None:
    app.connect("build-finished", check_links, priority=600)  # after the last page has been written
