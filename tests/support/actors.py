"""Runs many blocking callers in one virtual group. Each is a greenlet that yields wherever it would wait.

The product's blocking code therefore runs in the simulation, and the seed determines every interleaving.
"""

import math
from dataclasses import dataclass

from greenlet import getcurrent, greenlet

from coord._features.calls.caller import caller_of


@dataclass(eq=False)
class Actor:
    node: object
    greenlet: greenlet
    condition: object = bool
    until: float = 0.0


class Scheduler:
    def __init__(self, group):
        self.group, self.actors = group, []
        #: Nodes whose callers are paused.
        self.paused = set()
        self._dead = []
        self._main, self._runtime = getcurrent(), group._runtime
        self._run_until, self._runtime.wait = self._runtime.wait, self.wait

    def spawn(self, node, function):
        self.actors.append(Actor(node, greenlet(function, self._main)))

    def host(self, node):
        """Run the executor tasks of `node` as actors instead of on threads."""
        scheduler = self

        class Executor:
            def run(self, task):
                scheduler.spawn(node, task)

        caller_of(node).loop.executor = lambda name: Executor()
        return node

    def kill(self, node):
        """Kill `node`. Its callers run no further code, not even `finally` blocks."""
        self.group.kill(node)
        self._dead += [actor for actor in self.actors if actor.node is node]
        self.actors = [actor for actor in self.actors if actor.node is not node]

    def wait(self, attempt, seconds, what=""):
        met = False

        def condition():  # `attempt` may have a side effect, so it must succeed only once
            nonlocal met
            return (met := met or attempt())

        until = self.group.now + (math.inf if seconds is None else max(0.0, seconds))
        if getcurrent() is self._main:
            while not condition() and self.group.now < until:
                self._step(condition, until)
        elif not condition():
            self._main.switch(condition, until)
        return bool(condition())

    def sleep(self, seconds):
        self.wait(bool, seconds)

    def close(self):
        """Unwind all actors now. Otherwise the garbage collector would do so at an arbitrary time."""
        self.group.close()
        for actor in self.actors + self._dead:
            while actor.greenlet:
                try:
                    actor.greenlet.throw()
                except Exception:
                    continue

    def _ready(self):
        now = self.group.now
        return next((a for a in self.actors if a.node not in self.paused and (a.until <= now or a.condition())), None)

    def _step(self, condition, until):
        if (actor := self._ready()) is None:
            soonest = min([until, *(actor.until for actor in self.actors if actor.node not in self.paused)])
            self._run_until(lambda: self._ready() or condition(), soonest - self.group.now + 1e-9)
            return
        waits = actor.greenlet.switch()
        if not actor.greenlet.dead:
            actor.condition, actor.until = waits
        elif actor in self.actors:
            self.actors.remove(actor)
