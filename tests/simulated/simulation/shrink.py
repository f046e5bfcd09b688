"""Shrinks a failing case: removes faults and load as long as the case still fails in the same way.

Each component has its own random stream, so removing one does not affect the others.
"""

from dataclasses import replace

from simulated.simulation.case import Case, kind_of
from simulated.simulation.knobs import NEVER
from simulated.simulation.simulator import FaultId

#: Pairs of a knob and its simplest value.
_SIMPLER: list[tuple[str, float | int | bool]] = [
    ("watches", False),
    ("lock_clients", 0),
    ("acknowledgements_late", 0.0),
    ("stay_dead", 0),
    ("local_reads", 0),
    ("reads", 0),
    ("clients", 1),
    ("crash_at_start", 0.0),
    ("burst_every", NEVER),
    ("false_evidence", 0.0),
    ("kill_new_leader", 0.0),
    ("deaf_on_transfer", 0.0),
    ("conditions.damage", 0.0),
    ("conditions.loss", 0.0),
    ("conditions.duplicate", 0.0),
    ("conditions.late", 0.0),
    ("conditions.jitter", 0.0),
    ("conditions.hold", False),
    ("hardware.timer_delay", 0.0),
    ("hardware.iteration_delay", 0.0),
    ("hardware.snapshot_time", 0.0),
    ("hardware.sync_time", 0.0),
]


class Shrinker:
    def __init__(self, case: Case, tries: int) -> None:
        self._best = case
        self._left = tries
        self._kind = ""

    def run(self) -> Case:
        """Return the smallest failing case found within the allowed tries. The original case must fail."""
        sim = self._best.build()
        try:
            sim.run()
        except AssertionError as error:
            self._kind = kind_of(error)
        else:
            raise ValueError(f"the case does not fail: {self._best.command()}")
        end = sim.timeline.now
        if end < sim.knobs.chaos:
            # End the chaos phase at the time of the failure.
            self._try(self._best.with_change("chaos", round(end + 0.001, 3)))
        self._remove_faults(sim.injected)
        for name, value in _SIMPLER:
            self._try(self._best.with_change(name, value))
        self._remove_faults(sorted(self._best.kept or ()))
        return self._best

    def _try(self, case: Case) -> bool:
        """Return whether `case` still fails in the same way. If so, keep it as the best case."""
        if case == self._best or not self._left:
            return False
        self._left -= 1
        try:
            case.build().run()
        except AssertionError as error:
            if kind_of(error) == self._kind:
                self._best = case
                return True
        except Exception:
            # A different failure does not count.
            return False
        return False

    def _remove_faults(self, faults: list[FaultId]) -> None:
        """Remove ever smaller groups of faults (delta debugging)."""
        if not self._try(replace(self._best, kept=frozenset(faults))) and self._best.kept is None:
            return
        size = max(1, len(faults) // 2)
        while size:
            at = 0
            while at < len(faults):
                fewer = faults[:at] + faults[at + size :]
                if self._try(replace(self._best, kept=frozenset(fewer))):
                    faults = fewer
                else:
                    at += size
            size //= 2


def shrink(case: Case, tries: int = 300) -> Case:
    return Shrinker(case, tries).run()
