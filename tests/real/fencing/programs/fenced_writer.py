"""Writes to a journal table through a guard, and prints "+" for each accepted token and "-" for each stale one.

Arguments: the database, how the guard gets it ("path" or "connection"), and a seed. The journal is in commit order.
The program starts writing after a line on stdin. Its last token is always stale.
"""

import random
import sqlite3
import sys

from coord import FenceGuard, StaleToken

path = sys.argv[1]
form = sys.argv[2]
seed = int(sys.argv[3])
chance = random.Random(seed)
connection = sqlite3.connect(path, timeout=60)
own = FenceGuard.sqlite(path, timeout=60)
theirs = FenceGuard.sqlite(connection)
note = "INSERT INTO journal (resource, token) VALUES ('r', ?)"
print("ready", flush=True)
sys.stdin.readline()
for token in [max(2, 4 * step + chance.randint(-20, 20)) for step in range(20)] + [1]:
    try:
        if form == "path":
            with own.writing("r", token) as inside:
                inside.execute(note, (token,))
        else:
            with connection:
                theirs.check("r", token)
                connection.execute(note, (token,))
        print("+", token, flush=True)
    except StaleToken as error:
        assert error.newest > token, error  # noqa: PT017
        print("-", token, flush=True)
