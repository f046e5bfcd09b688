"""Clean stops and restarts while addresses are reused, addresses change or DNS fails."""

from simulated.elastic.simulation import ElasticSimulation


def test_the_last_voter_waits_for_a_pod_at_the_address_of_a_former_member():
    sim = ElasticSimulation(1, expect=1)
    sim.reuse_addresses = True
    first, last = sim.deploy(2)
    sim.wait_until_settled()
    key = sim.workload.write(sim.leader().process)
    sim.terminate(first)
    sim.run(120)
    successor = sim.create_pod()
    assert successor.address == first.address
    sim.terminate(last)
    sim.run(5)
    sim.start_pod(successor)
    sim.wait_for(lambda: last.ended_at, "the last voter to end")
    sim.wait_until_settled()
    assert successor.replica.machine.store.row(key)


def test_a_dead_voter_is_replaced_while_dns_fails():
    sim = ElasticSimulation(1)
    sim.deploy(4)
    sim.wait_until_settled()
    sim.run(20)
    sim.zone.error = "the name server is down"
    sim.run(20)
    sim.kill_pod(sim.leader())
    sim.wait_until_settled()


def test_joining_is_not_reported_as_traffic_from_another_group():
    sim = ElasticSimulation(1)
    pods = sim.deploy(3)
    sim.wait_until_settled()
    pods += sim.deploy(2)
    sim.wait_until_settled()
    assert [pod.replica.counters.frames_dropped["cluster"] for pod in pods] == [0] * 5
