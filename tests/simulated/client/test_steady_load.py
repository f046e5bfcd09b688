"""Clients that keep writing get a reply to every earlier write soon after frames are no longer dropped."""

import math

import pytest

from coord._client.proposals import Outbox
from coord._client.remote.engine import Remote
from coord._consensus.machine import commands
from coord.testing.network import between
from simulated.client.simulation import NAMES, ClientSimulation, SimClient
from support.rewrite import Edit, rewritten
from support.slow import seed_parameters

SEEDS = seed_parameters(1, 3)
FAULTS_FROM, FAULTS_UNTIL = 2.0, 4.0
#: Seconds after the last fault. A lost reply is requested after 1 s, and that request may have been dropped too.
BOUND = 3.0
MUTANTS = {
    "new writes postpone the retry of a lost one": Edit(Outbox, "remote", "if not self._in_flight:", "if True:"),
    "later replies postpone the request for a lost one": Edit(
        Remote, "_on_replies", "known = self.machine", "known, self._awaited = self.machine, (0, self.now)"
    ),
}


def keep_writing(client: SimClient) -> None:
    limits = {"most": 1000, "max_bytes": 1000, "timeout": 0.0, "expires_at": math.inf}
    client.proposals.append(client.remote.numbering.begin(commands.put, ("load", b"1"), lambda reply: None, **limits))
    client.later(lambda: keep_writing(client), 0.1)


def drop_frames(sim: ClientSimulation) -> None:
    if sim.timeline.now < FAULTS_UNTIL:
        sim.network.reset(between(NAMES, [*NAMES, *sim.clients]))
        sim.timeline.after(sim.rng.uniform(0.1, 0.3), drop_frames, sim)


def run(*seeds: int) -> None:
    for seed in seeds:
        run_one(seed)


def run_one(seed: int) -> None:
    sim = ClientSimulation(seed, clients=2, rough=False)
    for client in sim.clients.values():
        client.wants = False
        client.later(lambda client=client: keep_writing(client))
    sim.timeline.at(FAULTS_FROM, drop_frames, sim)
    sim.run_until(lambda: False, FAULTS_UNTIL)
    numberings = [client.remote.numbering for client in sim.clients.values()]
    pending = [(numbering, proposal.sequence) for numbering in numberings for proposal in numbering.unanswered()]
    assert sim.network.lost
    sim.run_until(lambda: False, FAULTS_UNTIL + BOUND)
    assert not [sequence for numbering, sequence in pending if numbering.find(sequence)], "writes are stalled"


@pytest.mark.parametrize("seed", SEEDS)
def test_writes_resume_under_steady_load(seed: int) -> None:
    run_one(seed)


@pytest.mark.slow
@pytest.mark.parametrize("edit", MUTANTS.values(), ids=MUTANTS)
def test_a_postponed_retry_is_caught(edit: Edit) -> None:
    with rewritten([edit]), pytest.raises(AssertionError, match="writes are stalled"):
        run(*range(20))
