"""Random schedules with lost, duplicated and delayed frames, slow disks, power failures and acceptor changes."""

import random
from collections import Counter

from coord._consensus.paxos.operations import ANY, COLLECT, GET, INCREMENT, LOST, SET
from coord._consensus.paxos.three_phase import ABORT, COMMIT
from simulated.paxos.checker import require
from simulated.paxos.harness import Cluster, Member


class Faults:
    def __init__(self, cluster):
        self.cluster, self.names, self.kept, self.away = cluster, sorted(cluster.members), [], None
        self.loss = cluster.rng.choice((0.0, 0.05, 0.2))

    def deliver(self):
        cluster, rng = self.cluster, self.cluster.rng
        for _ in range(rng.choice((1, 3, 10, 30))):
            if not cluster.frames:
                return
            frame = cluster.frames.pop(rng.randrange(len(cluster.frames)))
            lost = self.away in frame[:2] or rng.random() < self.loss
            if rng.random() < (0.5 if lost else 0.1):
                self.kept.append(frame)
            if not lost:
                cluster.deliver(frame)

    def inject(self, seconds):
        cluster, rng = self.cluster, self.cluster.rng
        member, kind = cluster.members[rng.choice(self.names)], rng.randrange(10)
        if kind < 3:
            cluster.wait(rng.choice(seconds))
        elif kind < 5:
            self.away = rng.choice((None, member.name))
        elif kind < 7:
            cluster.frames += rng.sample(self.kept, min(4, len(self.kept)))
        elif kind == 7:
            for one in cluster.members.values() if rng.random() < 0.2 else [member]:
                if rng.random() < 0.3:
                    one.snapshot()
                one.start()
        else:
            member.snapshot() if kind == 8 else member.sync()
            member.slow = rng.random() < 0.4
            member.flush()


def registers(seed):
    """Run one schedule of register calls, and return counts of its events. Raises Violation."""
    voters = random.Random(seed).choice(("abc", "abc", "abc", "abcde"))
    cluster = Cluster(voters, "fg", seed)
    rng, faults = cluster.rng, Faults(cluster)
    changes, driver = rng.choice((0.0, 0.2)), "a"
    for number in range(1, 25):
        name, chance = rng.choice(rng.choice((voters, faults.names))), rng.random()
        if chance < 0.45:
            calls = [
                (GET,),
                (SET,),
                (COLLECT,),
                (INCREMENT, None, 1 << number),
                (SET, number << 30, rng.choice((0, ANY))),
            ]
            cluster.call(name, *rng.choice(calls))
        elif chance < 1 - changes:
            faults.inject((0.03, 0.2))
        elif not cluster.roster.incoming or rng.random() < 0.1:
            voters, driver = rng.sample(faults.names, rng.choice((1, 2, 3, 3, 3))), name
            cluster.towards(voters)
        if cluster.roster.incoming and cluster.rescanned(driver):
            cluster.towards(voters, rescanned=True)
            cluster.announce_roster(name)
        faults.deliver()
    cluster.frames += faults.kept
    cluster.check_history()
    answers = [recorded.answer[0] for recorded in cluster.history if recorded.answer]
    return Counter(
        answered=len(answers) - answers.count(LOST),
        lost=answers.count(LOST),
        epochs=cluster.roster.epoch - 1,
        forwards=sum(member.paxos.proposer.counts["forwards"] for member in cluster.members.values()),
        dropping=int(any(member.paxos.acceptor.floor for member in cluster.members.values())),
    )


class Worker(Member):
    """A member with a database, whose operations complete after a delay."""

    def __init__(self, cluster, name):
        self.branches = {}
        super().__init__(cluster, name)

    def start(self):
        self.jobs = []
        super().start()

    def prepare(self, id, work):
        def job():
            require(id not in self.branches, "work was done twice")
            refusal = "no" * (self.cluster.rng.random() < 0.03)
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
        self.cluster.blocked = 1

    def flush(self):
        super().flush()
        while self.jobs and not self.slow:
            self.jobs.pop(0)()
            super().flush()


def three_phase(seed):
    cluster = Cluster("abc", "de", seed, Worker)
    rng, faults, reported, cluster.blocked = cluster.rng, Faults(cluster), {}, 0
    participants = {}
    for step in range(30):
        first = rng.choice("ab")
        coordinator, id = cluster.members[first], str(step)
        if step % 10 == 0 and coordinator.paxos.context.ready:
            participants[id] = [
                first,
                *rng.sample([name for name in faults.names if name != first], rng.choice((2, 2, 3, 4))),
            ]
            work = {faults.names.index(name) + 1: b"work" for name in participants[id]}
            on_started = lambda _, id=id, member=coordinator: member.prepare(id, b"")  # noqa: E731
            coordinator.paxos.commits.begin(
                id, work, 2.0, on_started, lambda answer, id=id: reported.update({id: answer[0]})
            )
            coordinator.flush()
        else:
            faults.inject((0.3, 2.0))
        faults.deliver()
    cluster.heal()
    cluster.frames += faults.kept
    cluster.settle()
    seen = Counter(blocked=cluster.blocked)
    for id, names in participants.items():
        # A branch that is still prepared is an orphan: its member died before the vote, and will roll it back.
        outcomes = {COMMIT if cluster.members[name].branches.get(id) == COMMIT else ABORT for name in names}
        require(
            len(outcomes) == 1 and reported.get(id) in (None, *outcomes),
            f"{id} ended as {outcomes}, reported {reported.get(id)}",
        )
        seen[outcomes.pop().decode()] += 1
    require(
        not any(member.paxos.commits.records for member in cluster.members.values()),
        "transaction records are left over",
    )
    return seen
