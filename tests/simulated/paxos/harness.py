"""Runs `coord._consensus.paxos` in isolation. Disks are lists, and the test controls the delivery of every frame."""

import math
import random
from typing import NamedTuple

from coord._consensus.machine.roster import Roster
from coord._consensus.machine.values import pack
from coord._consensus.paxos import messages
from coord._consensus.paxos.engine import Paxos
from coord._consensus.paxos.operations import ANY, GET, RegisterCall
from simulated.paxos.checker import RecordedCall, check, require


class Frame(NamedTuple):
    source: str
    target: str
    body: bytes

    @property
    def kinds(self):
        return {message[0] for message in messages.unpack(self.body)[1]}


class Member:
    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name
        self.disk, self.unsynced, self.synced, self.slow = [], [], 0, False
        self.start()

    def start(self):
        """Start from the synced data, as after a power failure."""
        self.unsynced = []
        self.paxos = Paxos((self.name, 1), self, self, self.cluster.rng, max_keys=10_000, max_bytes=1 << 20)
        self.paxos.start(self.cluster.now, self.disk, self.synced)
        self.flush()

    def flush(self):
        self.paxos.context.now = self.cluster.now
        self.due = self.paxos.flush()

    def sync(self):
        self.disk += self.unsynced
        self.synced += len(self.unsynced)
        self.unsynced = []

    def snapshot(self):
        self.sync()
        self.disk = list(self.paxos.cut())

    def transmit(self, name, body):
        for message in messages.unpack(body)[1]:
            if message[0] == messages.ACCEPT:
                require(
                    self.cluster.proposed.setdefault(message[4], message[5:]) == message[5:], "two values in one ballot"
                )
        self.cluster.frames.append(Frame(self.name, name, body))

    def write(self, number, rows):
        self.unsynced.append(rows)
        if not self.slow:
            self.sync()

    def durable(self):
        return self.synced


class Cluster:
    def __init__(self, voters="abc", learners="", seed=0, member=Member):
        self.rng, self.now, self.frames = random.Random(seed), 0.0, []
        self.history, self.proposed, self.ticks = [], {}, 0
        self.members = {name: member(self, name) for name in voters + learners}
        self.roster = Roster()
        self.towards(voters)
        self.announce_roster(self.members)

    def towards(self, voters, rescanned=False):
        """Advance the roster by one step, without notifying the members."""
        self.roster = self.roster.towards([(one, 1) for one in self.members], [(one, 1) for one in voters], rescanned)

    def announce_roster(self, names):
        for name in names:
            self.members[name].paxos.adopt(self.roster)
            self.members[name].flush()

    def rescanned(self, by):
        self.announce_roster(by)
        done = self.members[by].paxos.rescanned(self.roster.epoch)
        self.members[by].flush()
        return done

    def call(self, name, kind, value=None, number=ANY, key="k"):
        self.ticks += 1
        recorded = RecordedCall(key, kind, b"" if value is None else pack(value), number, self.ticks)
        self.history.append(recorded)

        def done(answer):
            self.ticks += 1
            recorded.answer, recorded.ended_at = answer, self.ticks

        self.members[name].paxos.add(RegisterCall(kind, key, done, recorded.value, number))
        self.members[name].flush()
        return recorded

    def deliver(self, frame):
        member = self.members[frame.target]
        member.paxos.context.now = self.now
        member.paxos.receive((frame.source, 1), frame.body)
        member.flush()

    def run(self, among=None, but=()):
        """Deliver the frames between the members `among`, except those with a message of a kind in `but`."""
        among = among or self.members
        for _ in range(10_000):
            fitting = (
                f for f in self.frames if f.source in among and f.target in among and not (but and f.kinds & {*but})
            )
            if (frame := next(fitting, None)) is None:
                return
            self.frames.remove(frame)
            self.deliver(frame)
        require(False, "the members never stop sending")

    def take(self):
        """Remove and return all frames in flight."""
        taken, self.frames = self.frames, []
        return taken

    def wait(self, seconds, among=None):
        self.now += seconds
        for name in among or self.members:
            if self.members[name].due <= self.now:
                self.members[name].flush()

    def settle(self, among=None):
        """Run until the members `among` are idle."""
        for _ in range(200):
            self.run(among)
            if (due := min(self.members[name].due for name in among or self.members)) == math.inf:
                return
            self.wait(max(0.0, due - self.now) + 1e-9, among)
        require(False, "the members never become idle")

    def do(self, among, *arguments, **more):
        """Complete a call on the first member of `among`. Frames to other members are dropped."""
        before = self.take()
        recorded = self.call(among[0], *arguments, **more)
        self.settle(among)
        self.frames = before
        return recorded.answer

    def heal(self):
        for member in self.members.values():
            member.slow = False
            member.sync()
        self.announce_roster(self.members)
        self.settle()

    def check_history(self):
        self.heal()
        for key in sorted({recorded.key for recorded in self.history}):
            last = self.call(self.rng.choice(sorted(self.members)), GET, key=key)
            self.settle()
            require(last.answer, "a read got no answer")
            check([recorded for recorded in self.history if recorded.key == key])
