"""The members' survey of each other, in virtual time and with the default thresholds."""

from itertools import permutations

import pytest

import coord.testing
from coord._backends.control.errors import CommandError
from coord._features.calls.caller import caller_of
from coord._member.assessments import tolerance_in_election
from coord._member.replica import member_of
from coord._reporting.member_problems import member_problems, why_no_commit
from coord.cli import ok_to_stop
from coord.transports.base import DOWN, UP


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


@pytest.fixture
def site():
    with coord.testing.Group(virtual=True) as group:
        yield Surveyed(group)


def test_a_host_is_critical_only_if_its_workers_reach_no_working_member(site):
    host, other = site.followers
    site.cut(site.leader, host)
    site.advance(10)
    assert site.problems(host) == ["critical: quorum: g"], "a Node cannot use another member"
    site.replica(host).survey.has_workers = True
    assert site.problems(host) == [f"warning: link: {host}"]
    assert f"no response from {site.leader};" in why_no_commit(site.facts(host))
    site.cut(host, other)
    site.advance(10)
    assert site.problems(host) == ["critical: quorum: g"]


def test_a_cut_between_followers_lowers_the_tolerance_until_it_heals(site):
    site.cut(*site.followers)
    site.signal(DOWN, *site.followers)
    site.advance(12)
    site.assert_everywhere(f"warning: link: {' and '.join(site.followers)}")
    assert [site.facts(name)["assessment"]["tolerance"] for name in "abc"] == [0, 0, 0]
    site.group.heal()
    site.signal(UP, *site.followers)
    site.advance(3)
    site.assert_everywhere()


@pytest.mark.parametrize("on", "abc")
def test_ok_to_stop_finds_a_cut_before_the_transport_does(site, on):
    assert site.ok_to_stop(site.leader, on) == (0, [])
    site.cut(*site.followers)
    with pytest.raises(CommandError, match="have not reached each other"):
        site.ok_to_stop(site.leader, on)
    assert site.ok_to_stop(site.followers[0], on) == (0, [])


@pytest.mark.parametrize(("cuts", "tolerance"), [("", 1), ("bc", 0), ("bc bd", 0), ("bc de", -1), ("ab", 1)])
def test_an_election_needs_a_majority_that_is_fully_connected(cuts, tolerance):
    assert tolerance_in_election(["abcde"], set("bcde"), cuts.split()) == tolerance


def test_a_crash_loop_is_listed_on_every_host_until_it_has_ended(site):
    for _ in range(3):
        site.assert_everywhere()
        site.restart("c")
    site.advance(10)
    site.assert_everywhere("warning: member unstable: c")
    site.advance(300)
    site.assert_everywhere()


@pytest.mark.parametrize(("names", "is_takeover"), [("abc" * 4, False), ("c" * 5, True)])
def test_deployments_and_recycled_workers_are_not_a_crash_loop(site, names, is_takeover):
    for name in names:
        site.restart(name, is_takeover)
        site.assert_everywhere()


@pytest.mark.parametrize(("offset", "problems"), [(55, []), (65, ["warning: clock: b"]), (-600, ["warning: clock: b"])])
def test_a_wrong_clock_is_listed_on_every_host(site, offset, problems):
    replica = site.replica("b")
    replica.survey._wall_clock = lambda: replica.wall_clock() + offset
    site.advance(12)
    site.assert_everywhere(*problems)


def test_only_members_that_were_asked_are_named_as_unresponsive():
    with coord.testing.Group(members=5, virtual=True) as group:
        site = Surveyed(group)
        for name in "de":
            group["a"].cluster.demote(name)
        for name in "ab":
            group.kill(name)
            for other in "cde":
                caller_of(group[other]).loop.process.queue_peer_event(DOWN, name)
        site.advance(10)
        assert {site.facts(name)["why_no_leader"] for name in "cde"} == {"there is no response from a, b"}


@pytest.mark.parametrize("members", [3, 7])
def test_the_survey_adds_few_messages_to_an_idle_group(members):
    with coord.testing.Group(members=members, virtual=True) as group:
        site = Surveyed(group)

        def frames(run):
            before = sum(site.replica(name).counters.frames_sent for name in group.names)
            run(60)
            return sum(site.replica(name).counters.frames_sent for name in group.names) - before

        ratio = frames(site.advance) / frames(group.run)
        assert 1 < ratio < 1.1
