"""The number of forks in each test of forks. `COORD_FORKS` sets it."""

from __future__ import annotations

import os

#: More forks find rarer races.
ROUNDS = int(os.environ.get("COORD_FORKS", "3"))
