"""Random numbers for simulations. Each purpose has its own stream, which depends only on the seed and the purpose.

Adding or removing one fault therefore leaves all other random numbers unchanged, so a failing run can be minimized.
"""

import random


def stream(seed: int, *purpose: str | int) -> random.Random:
    """Return the random stream for `purpose`. `random` hashes a string seed identically in every process."""
    return random.Random(repr((seed, *purpose)))
