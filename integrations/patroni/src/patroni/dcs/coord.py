"""The file by which Patroni finds coord. It belongs to the distribution patroni-coord."""

import sys
from importlib.util import find_spec
from pathlib import Path

if find_spec("patroni_coord") is None:
    # Reached by the link of `patroni-coord link`. First in the path, since the system may have an older msgpack.
    sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from patroni_coord.releases import store_class

Coord = store_class()
