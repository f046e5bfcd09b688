"""Sample sizes of randomized tests: small by default, and larger with `COORD_EXAMPLES`."""

import os
from collections.abc import Iterator

#: 0 means that each test uses its own default.
EXAMPLES = int(os.environ.get("COORD_EXAMPLES", "0"))
#: The default number of examples per property.
USUAL_EXAMPLES = 30


def examples(usual: int) -> int:
    return EXAMPLES or usual


def histories(usual: int) -> int:
    """Scale a number of histories with `COORD_EXAMPLES`. It never shrinks, because tests must reach rare cases."""
    return usual * max(1, EXAMPLES // USUAL_EXAMPLES)


def seeds(usual: int) -> Iterator[int]:
    """Yield and print the seeds of `histories(usual)` histories. After a failure, the last one printed is the cause."""
    for seed in range(histories(usual)):
        print(f"seed {seed}")
        yield seed
