"""Skips a test if gevent or eventlet is not installed."""

from importlib.util import find_spec

import pytest


def available(library: str) -> None:
    """Skip the test if `library` is not installed. Importing it would cause a warning at each fork in later tests."""
    if find_spec(library) is None:
        pytest.skip(f"{library} is not installed")
