"""Paths in the checkout, and the import path of the test modules."""

import os
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
ROOT = TESTS.parent


def existing(*paths: str) -> list[Path]:
    """Return paths below the root of the checkout. Raises FileNotFoundError for a path that a move has made stale."""
    if missing := [path for path in paths if not (ROOT / path).exists()]:
        raise FileNotFoundError(f"The configuration of the tests names {missing}, which the checkout does not have.")
    return [ROOT / path for path in paths]


def ported_files() -> list[str]:
    """Return the test files with the marker `ported`. Other systems cannot even import the files beside them."""
    files = [path for path in TESTS.rglob("test_*.py") if b"mark.ported" in path.read_bytes()]
    return sorted(path.relative_to(ROOT).as_posix() for path in files)


def search_path(*before: str | Path) -> str:
    """Return a PYTHONPATH for a child process: `before`, the test modules, and then the current PYTHONPATH."""
    return os.pathsep.join(str(path) for path in (*before, TESTS, os.environ.get("PYTHONPATH")) if path)
