"""A candidate that takes a lock once, and prints the path of its package."""

import sys

import coord

with coord.from_env() as here:
    here.election("beat").volunteer()
    with here.lock("report"):
        pass
    print(coord.__file__, flush=True)
    sys.stdin.read()
