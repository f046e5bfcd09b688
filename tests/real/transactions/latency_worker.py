"""A process of `real.transactions.latency`. It must use only the API that older revisions have."""

import secrets
import time
from functools import partial

from benchmarks import overhead_worker
from support.databases import DRIVERS, connect, write


class Worker(overhead_worker.Worker):
    def use(self, driver, where, writes_key):
        self._driver, self._writes_key, self._connection = driver, writes_key, connect(driver, *where)
        self._here.transactions.register(driver, connect=partial(connect, driver, *where), mode=DRIVERS[driver])

    def time_calls(self, workload, calls):
        return [self._time_transaction()[workload] for _ in range(calls)]

    def _time_transaction(self):
        key = secrets.token_hex(8)
        entered = time.perf_counter()
        with self._here.transaction() as tx:
            write(tx.enlist(self._connection, name=self._driver, mode=DRIVERS[self._driver]), key)
            if self._writes_key:
                tx.put("last", key)
            written = time.perf_counter()
        ended = time.perf_counter()
        return {"commit": ended - written, "block": ended - entered}


if __name__ == "__main__":
    overhead_worker.serve(Worker())
