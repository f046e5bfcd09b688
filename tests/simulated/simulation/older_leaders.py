"""Lets some leaders act like those of 0.10.0, which keep an old protocol version while a member has never answered.

The group then starts at an old version, and a leader of this release raises that version at a random point among the
faults and the membership changes. An older leader that follows may truncate the raise.
"""

from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import partial
from unittest.mock import patch

from coord._consensus.raft import leader
from coord._consensus.raft.membership import FIRST_PROTOCOL
from coord.testing.random_streams import stream


class OlderLeaders:
    def __init__(self, sim):
        self._sim = sim
        self._rng = stream(sim.seed, "older leaders")
        #: The terms that had an older leader.
        self._terms: set[int] = set()
        sim.truth.on_entry.append(self._check)

    def patched(self) -> AbstractContextManager[object]:
        """Return a context in which the older leaders are active."""
        if not self._sim.knobs.older_leaders:
            return nullcontext()
        lead, pin = partial(self._lead, leader.lead), partial(self._pin, leader.membership_to_pin)
        return patch.multiple(leader, lead=lead, membership_to_pin=pin)

    def _lead(self, lead, core):
        if self._sim.calm or (core.log.last_index and self._rng.random() >= self._sim.knobs.older_leaders):
            lead(core)
            return
        self._terms.add(core.term)
        with patch.object(leader, "FIRST_PROTOCOL", 0):
            lead(core)

    def _pin(self, membership_to_pin, core, leading):
        pinned = membership_to_pin(core, leading)
        if pinned is None or core.term not in self._terms or self._sim.calm:
            return pinned
        stored = core.membership.protocol if core.log.last_index else self._sim.knobs.stored_protocol
        pinned = replace(pinned, protocol=stored)
        return pinned if pinned != core.membership else None

    def _check(self, index, batch, payload, outcome):
        version = self._sim.truth.machine.protocol
        if version < FIRST_PROTOCOL and batch.term not in self._terms:
            self._sim.truth.fail(f"C12: entry {index} of term {batch.term} is applied at protocol version {version}")
