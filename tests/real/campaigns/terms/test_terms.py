"""Yielding leader and shard functions with real threads: two never work at once, unless one of them was paused."""

import random

import pytest

from real.campaigns.terms import checker
from real.campaigns.terms.campaign import Campaign
from support.harness import STORES
from support.waiting import until

# A partitioned leader has a few seconds for its cleanup, which other tests could use up.
pytestmark = pytest.mark.alone

HANDOVERS = [Campaign.transfer, Campaign.resignation, Campaign.stop, Campaign.kill]
#: A store has no network to partition.
ON_STORES = [*HANDOVERS, Campaign.pause, Campaign.outage]


def run(harness, deployment, faults):
    campaign = Campaign(harness, deployment)
    campaign.run(faults)
    campaign.check()
    terms = campaign.terms()
    print(f"{len(faults)} faults, {len(terms)} terms, {len(checker.overlaps(terms))} overlaps after a pause")


def test_handovers_on_one_machine(harness):
    run(harness, "one_machine", HANDOVERS)


@pytest.mark.slow
def test_every_fault_in_a_random_order(harness):
    faults = [*ON_STORES, Campaign.partition] * 4
    random.Random(0).shuffle(faults)
    run(harness, "three_hosts", faults)


@pytest.mark.slow
@pytest.mark.parametrize("store", STORES)
def test_every_fault_on_a_store(harness, store):
    run(harness, store, ON_STORES)


@pytest.mark.slow
def test_a_leader_that_does_not_stop_its_thread_is_caught(harness):
    campaign = Campaign(harness, "one_machine", "careless")
    campaign.run([Campaign.resignation])
    until(lambda: checker.overlaps(campaign.terms()), "another step of the old thread")
    with pytest.raises(AssertionError, match="two terms have worked at once"):
        campaign.check()
