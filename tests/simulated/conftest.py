"""Makes garbage collection less frequent in simulated tests.

A simulation holds many long-lived objects with reference cycles. At the default threshold, the collector takes a fifth
of the time and frees nothing.
"""

import gc
from collections.abc import Iterator

import pytest

_OBJECTS = 50_000


@pytest.fixture(autouse=True)
def rare_garbage_collection() -> Iterator[None]:
    before = gc.get_threshold()
    gc.set_threshold(_OBJECTS, *before[1:])
    yield
    gc.set_threshold(*before)
