"""Clients of members and of etcd prefer a former leader only if the whole group may have been unavailable."""

from contextlib import closing
from dataclasses import replace
from queue import SimpleQueue

import pytest

import coord
from coord._features.calls.caller import caller_of
from coord._platform.clock import clock
from real.client.group import ClientGroup
from support.etcd_servers import Etcd
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until


def was_outage(here, lapsed_at):
    here.config["contact"] = True
    answers = SimpleQueue()
    loop = caller_of(here).running_loop()
    loop.post(lambda: loop.engine.check_outage(lapsed_at, answers.put))
    return answers.get(timeout=MAX_WAIT)


@pytest.fixture
def group(directory):
    # No election starts by itself after the first.
    with closing(ClientGroup(directory, election_timeout=(30, 60), session_ttl=300)) as made:
        made.start()
        yield made


def test_a_client_compares_the_lapse_with_the_raft_leaders_election(group):
    client = group.client()
    client.config["first"] = True
    lapsed_at = clock() + 1
    until(lambda: clock() > lapsed_at)
    until(lambda: not was_outage(client, lapsed_at), "all members to respond")
    assert was_outage(client, lapsed_at - 10 * MAX_WAIT)


def test_a_client_cannot_rule_out_a_pause_of_a_sole_voter(directory):
    address = f"ipc://{directory}/a"
    with (
        coord.Node("a", bind=address, peers={"a": address}, data_dir=None, options=STEADY, registry=None),
        coord.Client(address, options=STEADY) as client,
    ):
        assert was_outage(client, clock() + MAX_WAIT)


@pytest.mark.posix
def test_a_restart_of_etcd_is_an_outage():
    with Etcd() as etcd:
        client = etcd.connect()
        lapsed_at = clock()
        assert not was_outage(client, lapsed_at)
        etcd.servers[0].kill()
        etcd.servers[0].start()
        assert was_outage(client, lapsed_at)


@pytest.mark.posix
def test_a_leader_that_was_partitioned_from_etcd_passes_its_election_on():
    # The large drift leaves the session most of a second in which it outlasts the lease.
    options = replace(STEADY, election_timeout=(0.3, 0.6), session_ttl=4.0, clock_drift=0.1)
    with Etcd() as etcd:
        relay = etcd.relay()
        former = etcd.connect(relay.address, options=options).election("work", lock_delay=0)
        other = etcd.connect()
        standby = other.election("work")
        former.volunteer()
        until(lambda: former.is_leader)
        standby.volunteer()
        until(lambda: standby.is_leader or caller_of(other).view.lock("election:work").queue)
        relay.cut()
        until(lambda: not former.is_leader)
        relay.heal()
        until(lambda: standby.is_leader)
