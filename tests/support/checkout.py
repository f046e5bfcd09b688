"""Where the checkout is: what tests need that is not installed, and where modules of tests are looked for."""

from __future__ import annotations

import os
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
ROOT = TESTS.parent
#: As `pythonpath` in setup.cfg.
IMPORT_ROOTS = [TESTS, *(TESTS / kind for kind in ("pure", "simulated", "real"))]


def search_path(*before: str | Path) -> str:
    """A PYTHONPATH by which another process finds `before`, then the modules of the tests, then what this one's has."""
    return os.pathsep.join(str(path) for path in (*before, *IMPORT_ROOTS, os.environ.get("PYTHONPATH")) if path)
