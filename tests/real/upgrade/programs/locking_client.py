"""Increments a counter under a lock for each line of input."""

import sys

import coord

with coord.connect(sys.argv[1:], options=coord.Options(session_ttl=300.0, default_timeout=60.0)) as here:
    for _ in sys.stdin:
        with here.lock("count"):
            print(here.config.update("new/count", lambda count: count + 1, default=0), flush=True)
