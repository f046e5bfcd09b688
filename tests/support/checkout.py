"""Paths in the checkout, and the import path of the test modules."""

from __future__ import annotations

import os
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
ROOT = TESTS.parent


def search_path(*before: str | Path) -> str:
    """Return a PYTHONPATH for a child process: `before`, the test modules, and then the current PYTHONPATH."""
    return os.pathsep.join(str(path) for path in (*before, TESTS, os.environ.get("PYTHONPATH")) if path)
