"""Update a SQLite row and a config map key atomically, even if the worker dies during the commit."""

import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from functools import partial

import coord


class Doomed(sqlite3.Connection):
    """Exits the process at the worst moment: after the database commits, but before the group learns of the commit."""

    def execute(self, sql, *parameters):
        cursor = super().execute(sql, *parameters)
        if sql == "COMMIT":
            os._exit(1)
        return cursor


def pay(here, connection, order):
    with here.lock(f"orders/{order}", metric_label="orders/*", fenced=True) as hold, here.transaction() as tx:
        tx.enlist(connection, name="orders")
        connection.execute("UPDATE orders SET state = 'paid' WHERE id = ?", (order,))
        tx.put("orders/last-paid", order)
        tx.require(hold)


def main(*, doomed=False):
    connect = partial(sqlite3.connect, "example.db")
    options = coord.Options(transaction_grace=2.0)
    with coord.from_env(data_dir="shared", options=options) as here, closing(connect()) as connection:
        if doomed:
            pay(here, connect(factory=Doomed), 2)
        with connection:
            connection.execute("CREATE TABLE IF NOT EXISTS orders (id PRIMARY KEY, state)")
            connection.execute("REPLACE INTO orders VALUES (1, 'open'), (2, 'open')")
        here.transactions.register("orders", connect=connect)
        pay(here, connection, 1)
        print("last paid:", here.config["orders/last-paid"])

        subprocess.run([sys.executable, __file__, "doomed"], check=False)
        print("another worker died while it paid order 2")
        with here.lock("orders/2", timeout=60):  # granted once its transaction is recovered
            print("orders:", connection.execute("SELECT * FROM orders").fetchall())
            print("last paid:", here.config["orders/last-paid"])


if __name__ == "__main__":
    main(doomed=sys.argv[1:] == ["doomed"])
