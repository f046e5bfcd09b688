"""The time after which a member probes a silent leader scales with the options."""

from types import SimpleNamespace

import pytest

from coord._consensus.raft.roles import FOLLOWER
from coord._member.peer_monitor import PeerMonitor
from coord.options import Options


class Follower:
    """The parts of a follower that `PeerMonitor` uses."""

    def __init__(self, options: Options) -> None:
        self.options, self.now = options, 0.0
        self.core = SimpleNamespace(
            role=FOLLOWER, leader="b", leader_contact=0.0, settings=SimpleNamespace(lease_reads=options.lease_reads)
        )
        self.monitor = PeerMonitor(self, lambda addresses: None)
        #: The time and the timeout of each probe.
        self.asked: list[tuple[float, float]] = []
        self.monitor.check_paused = lambda peer, probe_timeout: self.asked.append(
            (round(self.now, 6), round(probe_timeout, 6))
        )

    def wait(self, until: float) -> None:
        while (due := self.monitor.check_leader()) <= until:
            self.now = max(self.now, due)


@pytest.mark.parametrize(
    ("heartbeat", "timeout", "silence", "probe_timeout"),
    [
        (0.15, (1.5, 3.0), 0.3, 0.15),
        (0.15, (10.0, 20.0), 2.0, 1.0),  # for hosts or networks that pause for seconds
        (0.3, (1.5, 3.0), 0.6, 0.15),  # one late heartbeat must not trigger a probe
        (0.05, (0.3, 0.6), 0.1, 0.1),  # a thread may wait that long for a CPU
    ],
)
def test_the_probe_times_scale_with_the_options(
    heartbeat: float, timeout: tuple[float, float], silence: float, probe_timeout: float
) -> None:
    member = Follower(Options(heartbeat=heartbeat, election_timeout=timeout, session_ttl=60.0))
    member.wait(timeout[1])
    assert member.asked[0] == (silence, probe_timeout)
    assert [at for at, _ in member.asked] == pytest.approx([silence * 2**n for n in range(len(member.asked))])


def test_a_leader_that_sends_messages_is_not_probed() -> None:
    member = Follower(Options())
    for _ in range(100):
        member.now += 0.25
        member.core.leader_contact = member.now
        member.monitor.check_leader()
    assert not member.asked


def test_the_leader_is_not_probed_with_lease_reads() -> None:
    member = Follower(Options(lease_reads=True))
    assert member.monitor.check_leader() == float("inf")
