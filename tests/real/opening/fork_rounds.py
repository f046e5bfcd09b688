"""The number of forks in each test of forks. `COORD_FORKS` sets it."""

import os

#: More forks find rarer races.
ROUNDS = int(os.environ.get("COORD_FORKS", "3"))
