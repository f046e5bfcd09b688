"""Sphinx configuration for the manual: `tox -e docs`, or `sphinx-build docs OUTPUT_DIRECTORY`.

The pages are Markdown, so they can also be read in the repository. The build does not use the network.
"""

from __future__ import annotations

import re

from sphinx.application import Sphinx

import coord

project = "coord"
author = "The coord developers"
release = version = coord.__version__

extensions = ["myst_parser"]
myst_heading_anchors = 4

html_theme = "furo"
html_title = f"coord {release}"
html_copy_source = False
html_show_copyright = False
html_show_sphinx = False


def _keep_links_inside(app: Sphinx, page: str, source: list[str]) -> None:
    """Replace links to files outside `docs/` with their text, because those files are not part of the site.

    Links to the files of examples stay, and become downloads.
    """
    outside = re.escape("../" * (page.count("/") + 1))
    source[0] = re.sub(rf"\[([^\]\n]+)\]\({outside}(?!examples/(?!README))[^)\s]+\)", r"\1", source[0])


def setup(app: Sphinx) -> None:
    app.connect("source-read", _keep_links_inside)
