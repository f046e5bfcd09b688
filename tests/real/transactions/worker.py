"""A `coord.open` worker of the crash matrix. It recovers the databases, or runs transactions that stop at a step."""

import json
import logging
import os
import sys
import threading
from contextlib import ExitStack, closing
from functools import partial

import coord
from coord._consensus.machine import commands
from coord._extensions.transactions.commit import Commit
from coord._extensions.transactions.participants.adapt import adapt
from coord.testing.participants import HookedParticipant
from support import member_program
from support.databases import connect, write
from support.waiting import MAX_WAIT


class Recoverer:
    def __init__(self, here, name, driver, place, modes):
        self._here, self._name = here, name
        for database, mode in modes.items():
            here.transactions.register(database, connect=partial(connect, driver, place, database), mode=mode)

    def status(self):
        """Return the status of this host's member, for `Group.leader`."""
        leader = self._here.status().leader
        return {"leader": leader, "role": "leader" if leader == self._name else "follower"}


class Committer:
    def __init__(self, here, driver, modes):
        self._here, self._driver, self._modes = here, driver, modes
        self._stop = ""
        self._reached, self._go = threading.Event(), threading.Event()
        self._mute = self._deaf = False
        # A worker discovers its member's addresses itself and would bypass a proxy, so its link is cut here.
        caller, connection = here._caller, here._caller.loop.engine.connection
        send, receive, hand_over = connection._send_frame, connection.receive, caller.loop.send
        connection._send_frame = lambda *frame: self._mute or send(*frame)
        connection.receive = lambda *frame: None if self._deaf else receive(*frame)
        # An inline call would bypass the cut, and cannot stop between its request and the answer.
        dialer, borrow_inline_connection = caller.loop.transport, caller.loop.transport.borrow_inline_connection
        dialer.borrow_inline_connection = lambda home: (
            None if self._mute or self._stop == "proposed" else borrow_inline_connection(home)
        )

        def proposing(proposal):
            self._deaf |= proposal.maker is commands.commit and self._stop == "proposed"
            hand_over(proposal)
            self._hook("proposed")

        caller.loop.send = proposing
        caller.write = self._hooked(caller.write, "decision")
        Commit._notify_group = self._hooked(Commit._notify_group, "acknowledgement")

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

    def reset(self):
        """Prepare for the next transaction."""
        self._stop = ""
        self._reached.clear()
        self._go.clear()

    def run(self, key, stop, place):
        hold = self._here.lock(key, fenced=True).acquire()
        self._stop = stop
        try:
            with ExitStack() as stack, self._here.transaction(timeout=3.0) as self._tx:
                self._tx.require(hold)
                for name, mode in self._modes.items():
                    connection = stack.enter_context(closing(connect(self._driver, place, name)))
                    self._tx.enlist(HookedParticipant(adapt(connection, mode), self._hook), name=name)
                    write(connection, key)
                self._tx.put(key, True)
        except coord.TransactionAborted:
            return "aborted"
        except coord.TransactionInDoubt:
            return "in doubt"
        return "committed"

    def reached(self):
        assert self._reached.wait(MAX_WAIT / 2)
        return self._tx.id

    def go(self):
        self._go.set()

    def link(self, cut):
        self._mute = self._deaf = cut


def main():
    settings = json.loads(sys.argv[1])
    logging.basicConfig(level=logging.INFO, format="%(created).4f %(name)s %(message)s")
    driver, modes, place = (settings.pop(name) for name in ("driver", "modes", "recovers"))
    keys, options = coord.Keys.load(settings.pop("key_file")), coord.Options(**settings.pop("options"))
    # With "auto", load could move the member to a helper process, which the faults would miss.
    here = coord.open(**settings, keys=keys, options=options, mode="thread")
    worker = Recoverer(here, settings["name"], driver, place, modes) if place else Committer(here, driver, modes)
    member_program.say(started=os.getpid())
    member_program.serve(worker)


if __name__ == "__main__":
    main()
