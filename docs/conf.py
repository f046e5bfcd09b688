"""How Sphinx makes one site of the pages in this folder: `tox -e docs`, or `sphinx-build docs SOMEWHERE`.

The pages are Markdown that reads as well where it lies; the reference is made of the docstrings. Nothing here asks the
network. What must not live here: text.
"""

from __future__ import annotations

import inspect
import re
from typing import Any

from sphinx.application import Sphinx

import coord

project = "coord"
author = "The coord developers"
release = version = coord.__version__

extensions = ["myst_parser", "sphinx.ext.autodoc"]
myst_heading_anchors = 3

autodoc_default_options = {"members": True}
autodoc_member_order = "bysource"
autodoc_preserve_defaults = True
autoclass_content = "both"
# In full they are longer than what they are about.
autodoc_typehints_format = "short"
python_use_unqualified_type_names = True
maximum_signature_line_length = 100
# Hosts that a contrib module is for; they need not be here.
autodoc_mock_imports = ["celery"]
# What stands in single backticks in a docstring: code, and a link where it names something.
default_role = "py:obj"

html_theme = "furo"
html_title = f"coord {release}"
html_copy_source = False
html_show_copyright = False
html_show_sphinx = False

_LINK_OUT = re.compile(r"\[([^\]\n]+)\]\(\.\./\.\./[^)\s]+\)")
_PARAMETERS = re.compile(r"^([a-z_]+(?:, [a-z_]+)*): ")


def _keep_links_inside(app: Sphinx, page: str, source: list[str]) -> None:
    """Sources and tests are in the repository, not on the site: there, a link to them is its text alone."""
    source[0] = _LINK_OUT.sub(r"\1", source[0])


def _list_parameters(app: Sphinx, what: str, name: str, found: Any, options: Any, lines: list[str]) -> None:
    """Our docstrings explain a parameter as `name: text`, the next lines indented; that is a definition."""
    if what not in ("function", "method", "class"):
        return
    for number, line in reversed(list(enumerate(lines))):
        explained = _PARAMETERS.match(line)
        if explained and inspect.signature(found).parameters.keys() >= set(explained[1].split(", ")):
            lines[number : number + 1] = [f"`{explained[1]}`", f"    {line[explained.end() :]}"]


def _hide_constructor(app: Sphinx, what: str, name: str, found: Any, options: Any, *signature: Any) -> Any:
    """Of what nobody makes, but is given."""
    return ("", None) if what == "class" and options.class_doc_from == "class" else None


def setup(app: Sphinx) -> None:
    app.connect("source-read", _keep_links_inside)
    app.connect("autodoc-process-docstring", _list_parameters)
    app.connect("autodoc-process-signature", _hide_constructor)
