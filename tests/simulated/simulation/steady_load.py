"""Liveness under steady load: once faults have healed, every member that keeps writing gets a write acknowledged.

The other liveness checks run after the load has stopped. They cannot see a retry that every new write postpones.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from coord._consensus.machine import commands, replies
from coord.testing.process import SimProcess

if TYPE_CHECKING:
    from simulated.simulation.simulator import GroupSimulation

#: The load starts this many seconds before the faults end, so that they hit some of its writes.
_LEAD_SECONDS = 1.0


class SteadyLoad:
    """Every member writes at a fixed rate, without waiting for replies, until all of them have made progress."""

    def __init__(self, sim: GroupSimulation) -> None:
        self._sim = sim
        self.running = sim.knobs.steady_load
        #: Processes with an acknowledged write that was started after the faults had healed.
        self._progressed: set[SimProcess] = set()
        if self.running:
            sim.timeline.after(max(0.0, sim.knobs.chaos - _LEAD_SECONDS), self._write)

    def _write(self) -> None:
        sim = self._sim
        if not self.running:
            return
        for process in sim.healthy():
            if process.paused_until <= sim.timeline.now:
                process.propose(commands.put, ("load", b"1"), partial(self._replied, process, sim.calm))
        # More often than a lost proposal is retried (four heartbeats), unless that would overload slow hardware.
        heartbeat = sim.options[sim.names[0]].heartbeat
        sim.timeline.after(max(2 * heartbeat, len(sim.healthy()) * sim.commit_time), self._write)

    def _replied(self, process: SimProcess, healed: bool, reply: Any) -> None:
        if healed and isinstance(reply, tuple) and reply[0] == replies.OK:
            self._progressed.add(process)

    def stalled(self) -> list[str]:
        """Describe the members that have made no progress yet. If there are none, stop the load."""
        if not self.running:
            return []
        stalled = [process.name for process in self._sim.healthy() if process not in self._progressed]
        if not stalled:
            self.running = False
            self._sim.truth.note("progress under steady load")
            self._sim.allow_time()
        return [f"{name} keeps writing and no write is acknowledged" for name in stalled]
