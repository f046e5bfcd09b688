"""What the tests of simulated things share: garbage is looked for more seldom.

A world is full of objects that refer to each other and last as long as it does, so that looking for garbage among them
at the usual pace takes a fifth of its time, and finds none.
"""

from __future__ import annotations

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
