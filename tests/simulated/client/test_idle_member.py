"""A group's only member skips heartbeats while it is idle, without delaying anything else."""

from unittest import mock

import pytest

from coord import Options
from coord._client.lock_request import LockRequest
from coord._client.remote.subscriptions import BEGINNING
from coord._member.clients import dead_owners
from simulated.client import simulation

OPTIONS = Options()
#: Seconds by which an event is shifted within the member's sleep.
PHASES = [0.0, 0.3, 0.6, 0.9]


class Host:
    """One member and two idle clients that watch a prefix."""

    def __init__(self):
        self.sim = simulation.ClientSimulation(1, 2, rough=False, names=("a",))
        for client in self.sim.clients.values():
            client.wants = False
            client.remote.subscriptions.watch("p/", BEGINNING, client.mirror)
            client.schedule_iteration()
        self.client = client
        self.run(10)
        self.member = self.sim.processes["a"].replica
        self.session = client.remote.lease.session
        assert self.session in self.member.machine.sessions

    def run(self, seconds):
        self.sim.run_until(lambda: False, self.sim.timeline.now + seconds)

    def wake_ups(self):
        before = self.member.counters.iterations
        self.run(20)
        return (self.member.counters.iterations - before) / 20

    def session_ends_within(self, seconds):
        sessions = self.member.machine.sessions
        return self.sim.run_until(lambda: self.session not in sessions, self.sim.timeline.now + seconds)


@pytest.fixture
def host(monkeypatch):
    monkeypatch.setattr(simulation, "OPTIONS", OPTIONS)
    return Host()


def test_the_member_wakes_once_a_second_for_each_session(host):
    assert host.wake_ups() < 3.2
    for _ in range(20):
        host.run(0.1)
        assert host.client.remote.connection.age(host.sim.timeline.now) < 1.1


def test_a_dead_worker_does_not_keep_the_member_awake(host):
    host.client.pause(1000)
    host.member.service.dead_owners.add(host.member.machine.sessions[host.session].owner)
    host.run(2)
    assert host.session not in host.member.machine.sessions
    assert host.wake_ups() < 2.2


def test_a_death_is_logged_once_while_its_session_cannot_be_closed(host, monkeypatch):
    host.client.remote.requests.acquire(LockRequest("held", notify=mock.Mock(), lost=mock.Mock()))
    host.client.schedule_iteration()
    host.run(1)
    log = mock.Mock()
    proposals = []
    monkeypatch.setattr(dead_owners, "_log", log)
    monkeypatch.setattr(type(host.member.outbox), "add", lambda outbox, entry: proposals.append(entry))
    host.member.service.dead_owners.add(host.member.machine.sessions[host.session].owner)
    host.run(3)
    assert len(proposals) > 2
    assert log.info.call_count == 1


@pytest.mark.parametrize("phase", PHASES)
def test_a_silent_session_expires_on_time(host, phase):
    host.client.pause(1 + phase)
    host.run(5)
    host.client.pause(1000)
    host.run(0.1)
    due = host.member.service.sessions[host.session].last_contact + OPTIONS.session_ttl
    assert host.session_ends_within(20)
    assert due < host.member.now < due + OPTIONS.heartbeat + 0.01


def test_a_pause_of_the_whole_host_expires_no_session(host):
    host.sim.pause("a", 30)
    host.client.pause(1000)
    assert not host.session_ends_within(35)
