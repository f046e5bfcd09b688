"""A lock with fencing tokens: the database rejects writes from a former holder, however long that holder was paused.

A process can lose a distributed lock without noticing, for example while it is paused or its machine is suspended.
Each acquisition therefore gets a fencing token that is greater than all earlier tokens. The database stores the highest
token with each row, and rejects writes with a lower token.
"""

import sqlite3

import coord


def write(database: sqlite3.Connection, text: str, token: int) -> bool:
    """Write the report, unless the row has a newer token. One statement does both the check and the write."""
    with database:
        done = database.execute(
            "UPDATE reports SET text = ?, fence = ? WHERE name = 'nightly' AND fence <= ?", (text, token, token)
        )
    return done.rowcount == 1


def main() -> None:
    database = sqlite3.connect(":memory:")  # stands in for the database that your workers share
    database.execute("CREATE TABLE reports (name TEXT PRIMARY KEY, text TEXT, fence INTEGER NOT NULL)")
    database.execute("INSERT INTO reports VALUES ('nightly', '', 0)")

    with coord.from_env(data_dir="shared") as here:
        # fenced=True declares that every protected resource checks tokens, so no lock-delay is needed after a lost
        # holder.
        lock = here.lock("reports/nightly", fenced=True)
        with lock as hold:
            print("a holder writes:", write(database, "first", hold.token))
            print("another caller meanwhile:", here.lock("reports/nightly", fenced=True).acquire(blocking=False))
            print("why:", lock.describe().why)
            # A worker that is paused here would still have this token for its next write.
            stale = hold.token

        # Later, another worker acquires the lock.
        with here.lock("reports/nightly", fenced=True) as hold:
            print("the next holder writes:", write(database, "second", hold.token))
            print("its token is greater:", hold.token > stale)

            # The paused worker resumes and acts as if it still held the lock. Checking first could not rule this out.
            print("the paused one writes:", write(database, "late", stale))

            # A holder can send this sequencer string with a request, so that the receiver can check that the hold is
            # valid.
            text = hold.sequencer
            print("its hold stands:", here.check_sequencer(text))
        print("and when it is released:", here.check_sequencer(text))

        # Writes to the config map need no token, because the group checks the hold atomically with the write.
        with lock as hold:
            with here.config.transaction() as transaction:
                transaction.require(hold)
                transaction.put("reports/last", "nightly")
            print("written while the lock was held:", here.config["reports/last"])

        # On a timeout, acquire() returns None instead of raising, and leaves the queue.
        with lock:
            other = here.lock("reports/nightly", fenced=True).acquire(timeout=0.2)
            print("within 0.2 s:", other)

    (text, _) = database.execute("SELECT text, fence FROM reports").fetchone()
    print("in the database:", text)
    database.close()


if __name__ == "__main__":
    main()
