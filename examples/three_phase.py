"""Three-phase commit: three members each write a row, and either all rows are committed or none are.

`python three_phase.py "dbname=..."` needs psycopg, and a PostgreSQL server with max_prepared_transactions above 0. The
example creates the table `coord_example`, and drops it at the end.

The test group below is private to this process. In an application, each process creates a `coord.Node` with peers and a
permanent data directory, because `coord.from_env` does not support three-phase commit.
"""

import sys
from functools import partial

import psycopg

import coord
from coord.testing import Group

if len(sys.argv) != 2:
    print(__doc__)
    sys.exit()
connect = partial(psycopg.connect, sys.argv[1], autocommit=True)


def book(connection, seat):
    connection.execute("INSERT INTO coord_example VALUES (%s)", (seat,))


with Group() as group, connect() as connection:  # three members in this process; yours would be three processes
    connection.execute("CREATE TABLE coord_example (seat int CHECK (seat < 6))")
    for node in group.running:
        node.transactions.register("seats", connect=connect, work=book)
    for first in (1, 4):
        try:
            with group["a"].transaction(protocol="3pc", participants=["b", "c"]) as tx:
                book(tx.enlist(connection, name="seats"), first)
                tx.call("b", "seats", first + 1)
                tx.call("c", "seats", first + 2)
        except coord.TransactionAborted as error:
            print(error.reason.partition(":")[0])
    with connection.transaction():
        connection.execute("LOCK coord_example")  # waits until the others have finished
        print("booked:", sorted(seat for (seat,) in connection.execute("SELECT seat FROM coord_example")))
        connection.execute("DROP TABLE coord_example")
