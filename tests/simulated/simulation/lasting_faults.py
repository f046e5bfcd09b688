"""Checks the problems that members report against the truth, during lasting faults and afterwards."""

from coord._reporting.facts import Facts
from coord._reporting.problem_kinds import CRITICAL
from coord._reporting.problems import find_problems
from coord.testing.random_streams import stream
from simulated.simulation.simulator import GroupSimulation, Stuck

#: A group that has not committed for this many seconds must show a problem on every running host.
OUTAGE_SECONDS = 30
_LASTING_SECONDS = 36
_CLEARING_SECONDS = 20


def problems_of(process):
    return find_problems(Facts(group="simulated", members=process.replica.status.facts()))


class LastingFaults(GroupSimulation):
    """Between the chaos and the recovery, adds faults and keeps them all for longer than `OUTAGE_SECONDS`."""

    _is_lasting = False
    #: Whether the group was unable to commit for `OUTAGE_SECONDS` while a host ran, and whether it then had a leader.
    had_outage = False
    had_outage_with_leader = False

    def know(self, process):
        super().know(process)
        process.replica.assessments.is_requested = True

    def heal(self):
        if not self._is_lasting:
            super().heal()

    def revive(self, name):
        if not self._is_lasting:
            super().revive(name)

    def stall(self, name, seconds):
        super().stall(name, _LASTING_SECONDS if self._is_lasting else seconds)

    def pause(self, name, seconds, *, busy=False):
        super().pause(name, _LASTING_SECONDS if self._is_lasting else seconds, busy=busy)

    def _begin_recovery(self):
        self._add_faults()
        committed_at = self.timeline.now
        for _ in range(_LASTING_SECONDS - 1):
            before = self.truth.committed
            for process in self._running():
                if not process.replica.unanswered:
                    self.write(process, 1)
            self._pass_second()
            if self.truth.committed != before:
                committed_at = self.timeline.now
            elif self.timeline.now - committed_at >= OUTAGE_SECONDS:
                self._check_outage()
        self._is_lasting = False
        # The outage can leave hundreds of entries to replicate. If each takes its own message, and the network reorders
        # them, the leader resends most of each window. The recovery's deadline still applies.
        self.events_max *= 2
        super()._begin_recovery()

    def _pass_second(self):
        for _ in range(10):
            self._advance(self.timeline.now + 0.1)

    def _add_faults(self):
        faults = self.faults
        self.kept = frozenset()
        rng = stream(self.seed, "lasting")
        if rng.random() < 0.3:
            # Random faults rarely spare the leader, and an outage is hardest to notice while there is one.
            for _ in range(_CLEARING_SECONDS // 2):
                self._pass_second()
            self._is_lasting = True
            for process in self.alive():
                if process.replica.core.leading is None:
                    self.stall(process.name, _LASTING_SECONDS)
            return
        self._is_lasting = True
        faults._make_room = lambda name: None
        kinds = faults._partition, faults._crash, faults._pause, faults._stall, faults._full, faults._wipe
        for strike in rng.choices(kinds, k=len(self.names)):
            strike(rng)

    def _running(self):
        return [one for one in self.alive() if one.failure is None and one.paused_until <= self.timeline.now]

    def _check_outage(self):
        for process in self._running():
            self.had_outage = True
            self.had_outage_with_leader |= process.replica.status.has_leader()
            problems = problems_of(process)
            is_shown = any(one.severity == CRITICAL or one.kind == "unknown" for one in problems)
            self.truth.require(is_shown, f"the group cannot commit, but the problems are {problems}", process)

    def _run(self):
        super()._run()
        for _ in range(_CLEARING_SECONDS):
            if not (wrong := self._wrong_reports()):
                return
            self._pass_second()
        raise Stuck(f"the healed group reports {wrong}")

    def _wrong_reports(self):
        """Return the problems of each member that does not report exactly the members that are permanently lost."""
        lost = self.truth.configs.newest[1].members.keys() - {process.member for process in self.healthy()}
        reports = {process.name: problems_of(process) for process in self.healthy()}
        return {name: problems for name, problems in reports.items() if {one.name for one in problems} != lost}
