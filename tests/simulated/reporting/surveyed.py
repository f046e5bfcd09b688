"""A group in virtual time whose members survey each other."""

from itertools import permutations

import pytest

from coord._features.calls.caller import caller_of
from coord._member.replica import member_of
from coord._reporting.member_problems import member_problems
from coord.cli.cluster import ok_to_stop
from coord.transports.base import UP


class Surveyed:
    """Adds what virtual time lacks: the periodic survey, and the transport's connection events."""

    def __init__(self, group):
        self.group = group
        self.leader = group.leader().name
        self.followers = [node.name for node in group.followers()]
        self.signal(UP, *group.names)
        self.advance(3)

    def replica(self, name):
        return member_of(caller_of(self.group[name]).loop)

    def signal(self, kind, *names):
        for one, other in permutations(names, 2):
            caller_of(self.group[one]).loop.process.queue_peer_event(kind, other)

    def advance(self, seconds):
        for _ in range(seconds):
            self.group.run(1)
            for node in self.group.running:
                self.replica(node.name).survey.run()

    def cut(self, one, other):
        self.group.cut(one, other)
        self.group.cut(other, one)

    def restart(self, name, is_takeover=False):
        self.group.kill(name)
        self.group.restart(name)
        self.replica(name).survey.is_takeover = is_takeover
        self.signal(UP, *self.group.names)
        self.advance(10)

    def facts(self, name):
        return self.replica(name).status.facts()

    def problems(self, name):
        return [f"{one.severity}: {one.kind}: {one.name}" for one in member_problems("g", self.facts(name))]

    def assert_everywhere(self, *problems):
        for name in self.group.names:
            assert self.problems(name) == list(problems), name

    def ok_to_stop(self, name, on):
        replica = self.replica(on)
        operations = {"health": replica.status.poll_facts, "probe_links": replica.survey.probe_links}

        class Connection:
            def call(self, operation, timeout=1):
                return {"operations": list(operations)} if operation == "status" else operations[operation]()

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(ok_to_stop, "clock", caller_of(self.group[on]).loop.clock)
            patch.setattr(ok_to_stop.time, "sleep", self.group.run)
            return ok_to_stop._await_fresh_answers(Connection(), name, 10)
