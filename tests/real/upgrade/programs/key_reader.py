"""A worker that evaluates each line of its stdin, like `real.released.member`, and reads many keys."""

import json
import os
import sys
import traceback

import coord
from coord._features.calls.caller import caller_of


def write(value, count):
    for start in range(0, count, 100):
        with here.config.transaction() as change:
            for number in range(start, start + 100):
                change.put(f"k/{number}", value)


def read(count):
    """Return the distinct values of the keys. Read each key twice, because only a repeated read is remembered."""
    return sorted({here.config.get(f"k/{number}") for number in range(count) for _ in range(2)})


def remembered(count):
    find = caller_of(here).view.local_reads.find
    return sum(find(f"k/{number}") is not None for number in range(count))


here = coord.open(data_dir=sys.argv[1], mode="thread", options=coord.Options(default_timeout=60), timeout=60)
for line in sys.stdin:
    try:
        reply = {"result": eval(line)}
    except Exception:
        reply = {"error": traceback.format_exc()}
    print(json.dumps(reply), flush=True)
os._exit(0)
