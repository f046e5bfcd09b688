"""Sphinx configuration for the site: `tox -e docs`, or `sphinx-build -c docs . OUTPUT_DIRECTORY`.

The source directory is the repository's root, so a relative link has the same target on the site as in the repository.
The build does not use the network.
"""

import sys
from pathlib import Path

import coord

sys.path.insert(0, str(Path(__file__).parent / "_site"))

project = "coord"
author = "The coord developers"
release = version = coord.__version__

root_doc = "docs/index"
include_patterns = [
    "docs/**.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "README.md",
    "SECURITY.md",
    "benchmarks/README.md",
    "examples/README.md",
    "integrations/patroni/README.md",
    "tests/real/released/stored/README.md",
    "tests/simulated/simulation/LEDGER.md",
]
# Sphinx would otherwise walk through .git, .tox and .venv.
exclude_patterns = [".*"]

extensions = ["myst_parser", "site_navigation", "site_sources", "site_search", "site_link_check"]
myst_heading_anchors = 4
myst_enable_extensions = ["html_image"]

html_theme = "furo"
html_title = f"coord {release}"
html_static_path = ["_site/static"]
html_css_files = ["sidebar.css"]
html_search_scorer = str(Path(__file__).parent / "_site" / "scorer.js")
html_copy_source = False
html_show_copyright = False
html_show_sphinx = False
html_use_index = False
