"""The FastAPI example with asyncpg as its only driver. A worker kills itself in the middle of the commit of order 2."""

import os
import signal
import sys

from main import app, place_order

from coord._extensions.transactions import recovery
from coord._extensions.transactions.participants.postgresql_prepare import Prepared

recovery._ROUND_SECONDS = 0.2


def die(*arguments):
    print(f"other drivers: {sorted({'psycopg', 'psycopg2'} & sys.modules.keys())}", flush=True)
    os.kill(os.getpid(), signal.SIGKILL)


@app.get("/place/{id}")
async def place(id: int):
    """Place an order. `Server.get` retries an unanswered request, so only the first request for order 2 places it."""
    if id == 2:
        try:
            os.mkdir(f"{os.environ['DATA']}/died")
        except FileExistsError:
            return "died"
        commit = Prepared.tpc_commit
        Prepared.tpc_commit = lambda self, xid=None: die() if xid is None else commit(self, xid)
    return await place_order(id)
