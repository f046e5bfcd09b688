"""Makes `coord` importable from a source tree without symbolic links, which is the default of Git for Windows.

Two subpackages are beside `coord/` in the repository. An installation has them inside, and other clones link to them.
A script in the root of a clone imports that clone, even if coord is installed.
"""

import os
import sys
from importlib.machinery import ModuleSpec, PathFinder

_PACKAGE = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
_ROOT = os.path.dirname(_PACKAGE)


class _SiblingFinder:
    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return PathFinder.find_spec(name, [_ROOT]) if name in ("coord.metrics", "coord.transports") else None


if not os.path.isdir(f"{_PACKAGE}/transports") and os.path.isfile(f"{_ROOT}/transports/zeromq.py"):
    # It must come first, or an editable installation would supply the subpackages of another clone.
    sys.meta_path.insert(0, _SiblingFinder())
