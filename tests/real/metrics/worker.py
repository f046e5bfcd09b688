"""A worker of `coord.open` that serves its registry, and runs jobs, elections, locks and writes on request."""

import json
import logging
import os
import sqlite3
import sys
import threading
import time
from contextlib import suppress

import prometheus_client

import coord
from coord._extensions.transactions.participants.adapt import adapt
from coord.testing.participants import HookedParticipant
from real.opening.worker import Worker
from support.member_program import say, serve

INTERVAL = 0.2


class Application(Worker):
    """Each method is one request. A repeated activity continues until the process ends."""

    def __init__(self, here):
        super().__init__(here)
        self._here = here
        self._broken = set()

    def set_broken(self, name, broken):
        """Set whether the job or the election hook of that name raises."""
        (self._broken.add if broken else self._broken.discard)(name)

    def _work(self, name):
        if name in self._broken:
            raise RuntimeError(f"{name} is broken")

    def repeat_job(self, name):
        job = self._here.once(name, key=lambda: str(int(time.time())), retry=0)(lambda: self._work(name))
        repeat(job, expected=RuntimeError)

    def schedule(self, name, when=1, hangs=False):
        self._here.schedule(name, when)(lambda: hangs and threading.Event().wait())

    def repeat_lock(self, name):
        def hold_briefly():
            with self._here.lock(name):
                time.sleep(INTERVAL)

        repeat(hold_briefly)

    def repeat_put(self, timeout):
        repeat(
            lambda: self._here.config.put("key", 1, timeout=timeout), expected=(coord.Unavailable, coord.OutcomeUnknown)
        )

    def volunteer(self, name):
        election = self._here.election(name, lock_delay=0)
        election.on_elected(lambda leadership: self._work(name))
        election.volunteer()

    def hang_in_transaction(self, database):
        """Start a transaction whose database never finishes the commit."""

        def hang(step):
            if step == "before tpc_commit":
                threading.Event().wait()

        with self._here.transaction() as transaction:
            transaction.enlist(HookedParticipant(adapt(sqlite3.connect(database), "marker"), hang), name="orders")
            transaction.put("paid", True)


def repeat(call, expected=()):
    def run():
        while True:
            with suppress(expected):
                call()
            time.sleep(INTERVAL)

    threading.Thread(target=run, daemon=True).start()


def main():
    settings = json.loads(sys.argv[1])
    logging.basicConfig(level=logging.INFO, format="%(created).4f %(name)s %(message)s")
    options, keys = coord.Options(**settings.pop("options")), coord.Keys.load(settings.pop("key_file"))
    if port := settings.pop("registry_port", None):
        prometheus_client.start_http_server(port, "127.0.0.1")
    here = coord.open(**settings, options=options, keys=keys)
    say(started=os.getpid())
    serve(Application(here))


if __name__ == "__main__":
    main()
