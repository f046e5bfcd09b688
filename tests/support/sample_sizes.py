"""How much is tried of what is drawn at random: little each time, and more with `COORD_EXAMPLES`."""

from __future__ import annotations

import os
from collections.abc import Iterator

#: 0: each test's own number.
EXAMPLES = int(os.environ.get("COORD_EXAMPLES", "0"))
#: Of a property.
USUAL_EXAMPLES = 30


def examples(usual: int) -> int:
    return EXAMPLES or usual


def histories(usual: int) -> int:
    """As many times more as there are examples of a property; never fewer, since some must come upon what is rare."""
    return usual * max(1, EXAMPLES // USUAL_EXAMPLES)


def seeds(usual: int) -> Iterator[int]:
    """Of so many histories, one after the other; what is printed last is the one that failed."""
    for seed in range(histories(usual)):
        print(f"seed {seed}")
        yield seed
