"""Clean stops and restarts while addresses are reused, addresses change or DNS fails."""

from elastic.simulation import World


def test_the_last_voter_waits_for_a_pod_at_the_address_of_a_former_member():
    world = World(1, expect=1)
    world.reuse_addresses = True
    first, last = world.deploy(2)
    world.wait_until_settled()
    key = world.workload.write(world.leader().process)
    world.terminate(first)
    world.run(120)
    successor = world.create_pod()
    assert successor.address == first.address
    world.terminate(last)
    world.run(5)
    world.start_pod(successor)
    world.wait_for(lambda: last.ended_at, "the last voter to end")
    world.wait_until_settled()
    assert successor.replica.machine.store.row(key)


def test_a_dead_voter_is_replaced_while_dns_fails():
    world = World(1)
    world.deploy(4)
    world.wait_until_settled()
    world.run(20)
    world.zone.error = "the name server is down"
    world.run(20)
    world.kill_pod(world.leader())
    world.wait_until_settled()


def test_joining_is_not_reported_as_traffic_from_another_group():
    world = World(1)
    pods = world.deploy(3)
    world.wait_until_settled()
    pods += world.deploy(2)
    world.wait_until_settled()
    assert [pod.replica.counters.frames_dropped["cluster"] for pod in pods] == [0] * 5
