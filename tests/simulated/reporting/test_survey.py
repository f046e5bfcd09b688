"""The members' survey of each other, in virtual time and with the default thresholds."""

import pytest

import coord.testing
from coord._backends.control.errors import CommandError
from coord._features.calls.caller import caller_of
from coord._member.assessments import tolerance_in_election
from coord._member.survey import Survey
from coord._reporting.facts import Facts
from coord._reporting.member_problems import why_no_commit
from coord._reporting.problem_fields import problem_fields
from coord._reporting.survey_problems import silent_members
from coord.cli.diagnostics.checks import WARNING
from coord.cli.diagnostics.problem_findings import problem_findings
from coord.transports.base import DOWN, UP
from simulated.reporting.surveyed import Surveyed

pytestmark = pytest.mark.quick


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
    findings = problem_findings(problem_fields(Facts(members=site.facts("a"))))
    assert next(findings).mark == WARNING, "three quick deployments must not fail `coord doctor`"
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


def test_a_member_that_answers_nothing_is_not_mistaken_for_an_earlier_release(site):
    host, _ = site.followers
    site.cut(site.leader, host)
    site.signal(UP, site.leader, host)
    site.advance(10)
    assert silent_members(site.facts(site.leader)["survey"]) == []


def test_a_missing_reply_is_reported_without_a_guess_at_its_cause(site):
    facts = site.facts("a")
    facts["survey"]["unanswered"] = {"b": 60.0}
    unchecked = problem_fields(Facts(members=facts))["unchecked"]
    assert unchecked[0]["what"] == "the links, restarts and clocks of b (no reply to this check)"


def test_a_reply_is_not_reported_as_proof_that_writes_succeed(site):
    facts = site.facts("a") | {"leader": None, "assessment": None}
    facts["survey"]["fallbacks"] = ["b"]
    (problem,) = problem_fields(Facts(members=facts))["problems"]
    assert "gets replies from b" in problem["text"]
    assert "write" not in problem["text"]


def test_a_lost_first_request_does_not_suggest_an_earlier_release(site):
    site.cut(*site.followers)
    site.signal(UP, *site.followers)
    site.advance(1)
    site.group.heal()
    for _ in range(10):
        site.advance(1)
        assert silent_members(site.facts(site.followers[0])["survey"]) == []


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


def test_a_removed_member_that_never_answered_is_forgotten(monkeypatch):
    monkeypatch.setattr(Survey, "on_request", lambda *arguments: None)
    with coord.testing.Group(virtual=True) as group:
        site = Surveyed(group)
        removed, kept = site.followers
        group[site.leader].cluster.remove(removed)
        site.advance(3)
        assert list(site.replica(site.leader).survey._first_asked_at) == [kept]
