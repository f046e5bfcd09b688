"""Mutants of failure detection: when a silent leader is probed, and how the result is used."""

from coord._member.peer_monitor import PeerMonitor
from simulated.simulation.mutation import mutant
from simulated.simulation.scenarios_silence import (
    a_busy_leader_is_waited_for,
    a_stopped_leader_is_replaced_at_once,
    a_stopped_leader_keeps_its_lease,
    all_slept_and_the_leader_wakes_last,
    an_answer_that_is_out_of_date,
)

SILENCE = [
    mutant(
        "a busy leader is taken for a stopped one",
        "any timeout this short",
        (
            PeerMonitor,
            "check_leader",
            "self.check_paused(core.leader, self._check_timeout)",
            'core.peer_gone(now, core.leader, "is silent")',
        ),
        scenario=a_busy_leader_is_waited_for,
    ),
    mutant(
        "a silent leader is probed without backoff",
        "found here",
        (PeerMonitor, "check_leader", "now + (now - self._silent_since)", "now + 0.01"),
        scenario=a_busy_leader_is_waited_for,
    ),
    mutant(
        "a member that was paused itself probes the leader",
        "found here",
        (PeerMonitor, "check_leader", "elif now > self._check_at + self._silence / 2:", "elif False:"),
        scenario=all_slept_and_the_leader_wakes_last,
    ),
    mutant(
        "a leader that speaks again is given up",
        "found here",
        (PeerMonitor, "take", "core.leader_contact <= self._checked_at", "True"),
        scenario=an_answer_that_is_out_of_date,
    ),
    mutant(
        "a silent leader is never probed",
        "found here",
        (PeerMonitor, "check_leader", "elif now >= self._check_at:", "elif False:"),
        scenario=a_stopped_leader_is_replaced_at_once,
    ),
    mutant(
        "a leader is probed while its lease is valid",
        "found here",
        (PeerMonitor, "check_leader", " or core.settings.lease_reads", ""),
        scenario=a_stopped_leader_keeps_its_lease,
    ),
]
