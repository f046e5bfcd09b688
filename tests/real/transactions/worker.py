"""A client in a process of its own that runs one transaction, and stops in it where it is told to."""

from __future__ import annotations

import json
import logging
import os
import sys
import threading

import coord
from coord.machine import commands
from coord.testing.participants import Watched
from coord.transactions.commit import Commit
from coord.transactions.participants.adapt import adapt
from processes import member
from transactions.databases import PATIENCE, connect, write


class Worker:
    def __init__(self, here):
        self._here, self._stop = here, ""
        self._reached, self._go = threading.Event(), threading.Event()
        self._mute = self._deaf = False
        # A client finds its own ways to the members, so its link is cut here and not by a proxy.
        caller, engine = here._caller, here._caller.loop.engine
        send, receive, hand_over = engine._send_frame, engine._receive, caller.loop.send
        engine._send_frame = lambda *frame: self._mute or send(*frame)
        engine._receive = lambda *frame: self._deaf or receive(*frame)

        def proposing(proposal):
            self._deaf |= proposal.maker is commands.commit and self._stop == "proposed"
            hand_over(proposal)
            self._hook("proposed")

        caller.loop.send = proposing
        caller.write = self._hooked(caller.write, "decision")
        Commit._tell_group = self._hooked(Commit._tell_group, "acknowledgement")

    def _hooked(self, function, name):
        def call(*arguments):
            self._hook(f"before {name}")
            result = function(*arguments)
            self._hook(f"after {name}")
            return result

        return call

    def _hook(self, step):
        if step == self._stop:
            self._reached.set()
            self._go.wait()

    def run(self, key, stop, driver, place, modes):
        hold = self._here.lock(key, fenced=True).acquire()
        self._stop = stop
        try:
            with self._here.transaction(timeout=3.0) as self._tx:
                self._tx.require(hold)
                for name, mode in modes.items():
                    connection = connect(driver, place, name)
                    self._tx.enlist(Watched(adapt(connection, mode), self._hook), name=name)
                    write(connection, key)
                self._tx.put(key, True)
        except coord.TransactionAborted:
            return "aborted"
        except coord.TransactionInDoubt:
            return "in doubt"
        return "committed"

    def reached(self):
        assert self._reached.wait(PATIENCE / 2)
        return self._tx.id

    def go(self):
        self._go.set()

    def link(self, cut):
        self._mute = self._deaf = cut


if __name__ == "__main__":
    settings = json.loads(sys.argv[1])
    logging.basicConfig(level=logging.INFO, format="%(created).4f %(name)s %(message)s")
    worker = Worker(coord.connect(settings["peers"], options=coord.Options(**settings["options"])))
    member.say(started=os.getpid())
    member.serve(worker)
