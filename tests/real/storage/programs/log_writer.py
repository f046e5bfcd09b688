"""Appends to a log until it is killed, and prints the last durable index and the term after each sync.

Arguments: the data directory and the fsync mode.
"""

import sys
import threading

from coord._consensus.storage.files import OsFiles
from support.storage_builders import appended, open_storage, put, voted

storage = open_storage(OsFiles(), sys.argv[1], segment_bytes=20_000, fsync=sys.argv[2])
recovered = storage.recover()
last = recovered.batches[-1].last if recovered.batches else 0
changed = threading.Semaphore(0)
storage.on_progress(changed.release)
term = recovered.hard_state.term + 1
put(storage, voted(1, term, "a"))
seq = 1
promised = 1
while True:
    # Write several entries for each sync, and print only an index that is durable.
    for _ in range(3):
        seq += 1
        last += 1
        storage.write(appended(seq, last, term, size=100 + last % 400))
    storage.sync()
    if storage.durable() == promised:
        changed.acquire(timeout=1)
    promised = storage.durable()
    if promised > 1:
        print(last - (seq - promised), term, flush=True)
