"""A member in a process of its own that uses registers, and takes part in three-phase commits."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

from coord._consensus.paxos import commit_protocol
from support import member_program

VALUE = b"x" * 256


class Served(member_program.Served):
    _over = threading.Event()

    def register(self, name, method, arguments=()):
        return getattr(self._node.register(name), method)(*arguments, timeout=50.0)

    def load(self, what, seconds, callers=1):
        """Return, for each caller, the start times of its calls and the end time of its last call."""
        register, config = self._node.register("load"), self._node.config
        call = {
            "set": partial(register.set, VALUE),
            "get": register.get,
            "put": partial(config.put, "load", VALUE),
            "read": partial(config.get, "load", linearizable=True),
        }[what]

        def work(_):
            times = [time.monotonic()]
            while times[-1] < times[0] + seconds:
                call()
                times.append(time.monotonic())
            return times

        with ThreadPoolExecutor(callers) as pool:
            return list(pool.map(work, range(callers)))

    def count(self):
        """Increment a register until `enough` is called, and return the result of each increment."""
        return [self.register("count", "increment") for _ in iter(self._over.is_set, True)]

    def enough(self):
        self._over.set()

    def offer(self, port, database):
        from support.databases import connect, write

        self._connect = partial(connect, "psycopg", port, database)
        self._node.transactions.register(database, connect=self._connect, work=write)
        engine = self._node._caller.loop.engine
        send, self._cut = engine.send_frame, ()
        engine.send_frame = lambda to, frame: to in self._cut or send(to, frame)

    def cut(self, names):
        """Drop all frames that this member sends to the members `names`."""
        self._cut = names

    def transact(self, key, cut_at=None, names=(), timeout=50.0, deaf=False):
        """Run a three-phase commit, and drop frames to `names` from the protocol step `cut_at` on.

        With `deaf`, the member also ignores all incoming Paxos frames from that step on, permanently.
        """
        from support.databases import write

        say = commit_protocol.CommitProtocol._send

        def saying(own, record, to, step, *rest, **more):
            self._cut = names if step == cut_at else self._cut
            if deaf and step == cut_at:
                self._node._caller.loop.engine.registers.paxos.receive = lambda *frame: None
            say(own, record, to, step, *rest, **more)

        commit_protocol.CommitProtocol._send = saying
        try:
            tx = self._node.transaction(protocol="3pc", participants=["b", "c"], timeout=timeout)
            with closing(self._connect()) as connection, tx:
                write(tx.enlist(connection, name="one"), f"{key}-a")
                for name in "bc":
                    tx.call(name, "two", f"{key}-{name}")
        finally:
            commit_protocol.CommitProtocol._send = say

    def blocked(self):
        return len(self._node.transactions.blocked())


if __name__ == "__main__":
    member_program.main(serving=Served)
