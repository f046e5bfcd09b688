"""Random schedules: frames are lost, doubled and kept for long, disks lag, members lose power, and acceptors change."""

from __future__ import annotations

import random
from collections import Counter

from coord.paxos.operations import ANY, COLLECT, GET, INCREMENT, LOST, SET
from coord.paxos.three_phase import ABORT, COMMIT
from paxos.checker import demand
from paxos.harness import Lab, Member


class Weather:
    def __init__(self, lab):
        self.lab, self.names, self.kept, self.away = lab, sorted(lab.members), [], None
        self.loss = lab.rng.choice((0.0, 0.05, 0.2))

    def deliver(self):
        lab, rng = self.lab, self.lab.rng
        for _ in range(rng.choice((1, 3, 10, 30))):
            if not lab.frames:
                return
            frame = lab.frames.pop(rng.randrange(len(lab.frames)))
            lost = self.away in frame[:2] or rng.random() < self.loss
            if rng.random() < (0.5 if lost else 0.1):
                self.kept.append(frame)
            if not lost:
                lab.deliver(frame)

    def strike(self, seconds):
        lab, rng = self.lab, self.lab.rng
        member, kind = lab.members[rng.choice(self.names)], rng.randrange(10)
        if kind < 3:
            lab.wait(rng.choice(seconds))
        elif kind < 5:
            self.away = rng.choice((None, member.name))
        elif kind < 7:
            lab.frames += rng.sample(self.kept, min(4, len(self.kept)))
        elif kind == 7:
            for one in lab.members.values() if rng.random() < 0.2 else [member]:
                if rng.random() < 0.3:
                    one.snapshot()
                one.start()
        else:
            member.snapshot() if kind == 8 else member.sync()
            member.slow = rng.random() < 0.4
            member.flush()


def registers(seed):
    """Raises Violation; returns what happened."""
    voters = random.Random(seed).choice(("abc", "abc", "abc", "abcde"))
    lab = Lab(voters, "fg", seed)
    rng, weather = lab.rng, Weather(lab)
    changes, driver = rng.choice((0.0, 0.2)), "a"
    for number in range(1, 25):
        name, chance = rng.choice(rng.choice((voters, weather.names))), rng.random()
        if chance < 0.45:
            calls = [
                (GET,),
                (SET,),
                (COLLECT,),
                (INCREMENT, None, 1 << number),
                (SET, number << 30, rng.choice((0, ANY))),
            ]
            lab.call(name, *rng.choice(calls))
        elif chance < 1 - changes:
            weather.strike((0.03, 0.2))
        elif not lab.roster.incoming or rng.random() < 0.1:
            voters, driver = rng.sample(weather.names, rng.choice((1, 2, 3, 3, 3))), name
            lab.towards(voters)
        if lab.roster.incoming and lab.rescanned(driver):
            lab.towards(voters, rescanned=True)
            lab.tell(name)
        weather.deliver()
    lab.frames += weather.kept
    lab.judge()
    answers = [noted.answer[0] for noted in lab.history if noted.answer]
    return Counter(
        answered=len(answers) - answers.count(LOST),
        lost=answers.count(LOST),
        epochs=lab.roster.epoch - 1,
        forwards=sum(member.paxos.proposer.counts["forwards"] for member in lab.members.values()),
        dropping=int(any(member.paxos.acceptor.floor for member in lab.members.values())),
    )


class Worker(Member):
    """With a database, on which it does each job some time later."""

    def __init__(self, lab, name):
        self.branches = {}
        super().__init__(lab, name)

    def start(self):
        self.jobs = []
        super().start()

    def prepare(self, id, work):
        def job():
            demand(id not in self.branches, "work was done twice")
            refusal = "no" * (self.lab.rng.random() < 0.03)
            self.branches[id] = ABORT if refusal else "prepared"
            self.paxos.commits.vote(id, ("db",), refusal)

        self.jobs.append(job)

    def finish_branches(self, id, committed):
        def job():
            if self.branches.get(id) == "prepared":
                self.branches[id] = COMMIT if committed else ABORT
            self.paxos.commits.finished(id, ("db",))

        self.jobs.append(job)

    def blocked(self, id):
        self.lab.blocked = 1

    def flush(self):
        super().flush()
        while self.jobs and not self.slow:
            self.jobs.pop(0)()
            super().flush()


def three_phase(seed):
    lab = Lab("abc", "de", seed, Worker)
    rng, weather, told, lab.blocked = lab.rng, Weather(lab), {}, 0
    participants = {}
    for step in range(30):
        first = rng.choice("ab")
        coordinator, id = lab.members[first], str(step)
        if step % 10 == 0 and coordinator.paxos.context.ready:
            participants[id] = [
                first,
                *rng.sample([name for name in weather.names if name != first], rng.choice((2, 2, 3, 4))),
            ]
            work = {weather.names.index(name) + 1: b"work" for name in participants[id]}
            begun = lambda _, id=id, member=coordinator: member.prepare(id, b"")  # noqa: E731
            coordinator.paxos.commits.begin(id, work, 2.0, begun, lambda answer, id=id: told.update({id: answer[0]}))
            coordinator.flush()
        else:
            weather.strike((0.3, 2.0))
        weather.deliver()
    lab.heal()
    lab.frames += weather.kept
    lab.settle()
    seen = Counter(blocked=lab.blocked)
    for id, names in participants.items():
        # A branch that is still prepared is an orphan: its member died before the vote, and will roll it back.
        outcomes = {COMMIT if lab.members[name].branches.get(id) == COMMIT else ABORT for name in names}
        demand(
            len(outcomes) == 1 and told.get(id) in (None, *outcomes), f"{id} ended as {outcomes}, told {told.get(id)}"
        )
        seen[outcomes.pop().decode()] += 1
    demand(not any(member.paxos.commits.records for member in lab.members.values()), "records are left")
    return seen
