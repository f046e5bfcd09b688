"""Scenarios for elastic groups. The seed decides timing, order, DNS delays and faults.

Each scenario returns its measurements. By default it repeats its step only a few times, so that many seeds are cheap.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import pairwise

from coord.options import Options
from coord.testing.hardware import Hardware
from coord.testing.network import NetworkConditions
from coord.testing.random_streams import stream
from elastic.client import Client
from elastic.faults import Faults
from elastic.simulation import OPTIONS, STOP_SECONDS, Pod, World

Results = dict[str, float]
#: The least seconds between two lookups at rest. A lookup is two queries: A and AAAA.
_REST_INTERVAL = 10.0


@dataclass(frozen=True)
class Run:
    seed: int
    #: Use the sizes and repetitions of the tests with real processes.
    full: bool = False
    trace: Callable[[str], None] | None = None

    @property
    def options(self) -> Options:
        """The short form has a lower maximum election timeout, with which the timeouts of elastic groups scale."""
        return OPTIONS if self.full else replace(OPTIONS, election_timeout=(1.5, 2.0))

    def world(self, **arguments: object) -> World:
        world = World(self.seed, trace=self.trace, **{"options": self.options, **arguments})
        world.reuse_addresses = world.rng.random() < 0.5
        return world

    def size(self, short: int, full: int) -> int:
        return full if self.full else short


def _form(world: World) -> None:
    """Form a group of three pods."""
    world.deploy(3)
    world.wait_until_settled()


def _serve(world: World, replicas: int) -> None:
    """Form a group of `replicas` pods that grants locks, and start the workload."""
    _form(world)
    world.workload.acquire(world.leader().process)
    world.wait_for_grant()
    world.deploy(replicas - 3)
    world.wait_until_settled()
    world.workload.start()


def _wait_for_exit(world: World, pods: list[Pod]) -> float:
    return world.wait_for(lambda: all(pod.process is None for pod in pods), f"{pods} to exit", STOP_SECONDS + 1)


def _require_kept_holds(world: World) -> None:
    world.checkers.require(not world.workload.lost_holds, f"lost holds: {world.workload.lost_holds}")


def _roll_out(world: World) -> float:
    """Replace all pods, and return the longest time that a stop took."""
    rng, longest_stop = world.rng, 0.0
    old, surge = world.running(), rng.choice((1, 1, 2, 3))
    rng.shuffle(old)
    while old:
        batch, old = old[:surge], old[surge:]
        new = [world.add_pod(listed_after=rng.choice((0.0, 0.0, 0.5, 2.0))) for _ in batch]
        world.wait_for(lambda new=new: all(pod.ready for pod in new), f"{new} to be ready")
        world.run(rng.uniform(0, 0.5))
        for pod in batch:
            world.terminate(pod)
        # Kubernetes does not wait for terminating pods.
        if not old or rng.random() < 0.5:
            longest_stop = max(longest_stop, _wait_for_exit(world, batch))
    return longest_stop


def rollouts(run: Run) -> Results:
    """Replace three replicas by pods with new names, one at a time or several at once."""
    world = run.world()
    _serve(world, 3)
    longest_stop = max(_roll_out(world) for _ in range(run.size(1, 40)))
    world.wait_until_settled()
    world.finish()
    _require_kept_holds(world)
    return {"longest write (s)": world.workload.longest_write, "longest stop (s)": longest_stop}


def client_holds(run: Run) -> Results:
    """A client holds the lock while every member is replaced. It must keep the lock."""
    world = run.world()
    _form(world)
    client = Client(world, run.options)
    world.wait_for_grant()
    world.workload.start()
    for _ in range(run.size(2, 40)):
        _roll_out(world)
    world.run(run.options.session_ttl)
    world.checkers.require(world.checkers.holders() == [client], "the client lost its lock")
    world.finish()
    return {"longest write (s)": world.workload.longest_write}


def unlisted_rollout(run: Run) -> Results:
    """Stop all three replicas while DNS does not list their successors yet. The group must survive."""
    world = run.world()
    rng = world.rng
    _serve(world, 3)
    old, new = world.running(), world.deploy(3, listed_after=30.0)
    world.wait_for(lambda: all(pod.ready for pod in new), f"{new} to be ready")
    spread = rng.choice((0.0, 1.0, 8.0))
    for pod in old:
        world.timeline.after(rng.uniform(0, spread), world.terminate, pod)
    world.run(spread)
    _wait_for_exit(world, old)
    world.wait_until_settled()
    world.finish()
    _require_kept_holds(world)
    return {"longest write (s)": world.workload.longest_write}


def scaling(run: Run) -> Results:
    """Scale from 3 replicas to many, to 3, to 1 and to 3 under load. The short form scales to 9 instead of 30."""
    world = run.world()
    rng, longest = world.rng, 0.0
    _serve(world, 3)
    for replicas in (run.size(9, 30), 3, 1, 3):
        pods = world.running()
        world.deploy(replicas - len(pods))
        spread = rng.choice((0.0, 0.05, 1.0))
        for pod in rng.sample(pods, max(0, len(pods) - replicas)):
            world.timeline.after(rng.uniform(0, spread), world.terminate, pod)
        world.run(spread + 0.1)
        longest = max(longest, world.wait_until_settled())
        world.run(rng.uniform(0, 1))
    world.finish()
    _require_kept_holds(world)
    return {"longest write (s)": world.workload.longest_write, "longest time to settle (s)": longest}


def voters_stop(run: Run) -> Results:
    """Send SIGTERM to all three voters of six members together."""
    world = run.world()
    _serve(world, 6)
    world.run(world.rng.uniform(0, 1))
    voters, spread = world.voter_pods(), world.rng.choice((0.0, 0.005, 0.2))
    for pod in voters:
        world.timeline.after(world.rng.uniform(0, spread), world.terminate, pod)
    stop = _wait_for_exit(world, voters)
    world.wait_until_settled()
    world.finish()
    _require_kept_holds(world)
    return {"longest write (s)": world.workload.longest_write, "longest stop (s)": stop}


def kills(run: Run) -> Results:
    """Kill one voter of five members and start a new pod, repeatedly. The short form does not wait 20 s in between."""
    world = run.world(notice=stream(run.seed, "notice").choice((0.0, 1.0)))
    rng, longest = world.rng, 0.0
    _serve(world, 5)
    for _ in range(run.size(1, 30)):
        world.run(rng.uniform(0, 1))
        killed_at, victim = world.now, rng.choice(world.voter_pods())
        world.kill_pod(victim, unlisted_after=rng.choice((0.0, 5.0, 30.0)))
        world.timeline.after(rng.uniform(0, 2), world.add_pod)
        longest = max(longest, world.wait_for(lambda: len(world.voter_pods()) >= 3, "three live voters"))
        world.wait_for(lambda: len(world.running()) == 5 and world.is_settled(), "the group to settle")
        world.run(killed_at + run.size(0, 20) - world.now)
    world.finish()
    _require_kept_holds(world)
    return {"longest write (s)": world.workload.longest_write, "longest time to three live voters (s)": longest}


def no_successor(run: Run) -> Results:
    """Kill a voter of a group without learners. It must stay a voter until DNS lists a successor."""
    world = run.world(voters=(3, 5)[run.seed % 2])
    world.reuse_addresses = False
    world.deploy(world.voters)
    world.wait_until_settled()
    world.kill_pod(world.rng.choice(world.running()))
    world.run(12 * run.options.election_timeout[1])
    world.add_pod(listed_after=world.rng.choice((0.0, 10.0)))
    replaced = world.wait_until_settled()
    world.finish()
    return {"longest time to replace (s)": replaced}


def bootstrap(run: Run) -> Results:
    """Start 3 to 12 empty pods in random order, with stale or partial DNS answers of which any two overlap."""
    world = run.world()
    rng = world.rng
    count = rng.randint(3, 12) if run.full else min(rng.randint(3, 12), rng.randint(3, 12))
    spread, lag = rng.choice((0.0, 2.0, 8.0, 20.0)), rng.choice((0.0, 3.0, 10.0, 30.0))
    pods = [world.create_pod(listed_after=math.inf) for _ in range(count)]
    if rng.random() < 0.5:
        # The zone only grows, so any two answers that are not empty have the first address in common.
        for pod in pods:
            start = rng.uniform(0, spread)
            world.timeline.after(start, world.start_pod, pod)
            world.timeline.after(max(0.0, start + rng.uniform(-2, 2)), world.zone.add, pod.address)
            pod.resolver.lag = rng.uniform(0, lag)
    else:
        _show_majorities(world, pods, rng.uniform(0, lag))
        for pod in pods:
            world.timeline.after(rng.uniform(0, spread / 2), world.start_pod, pod)
    if rng.random() < 0.3:
        world.partition(rng.sample(pods, count // 2))
        world.timeline.after(rng.uniform(0, 15), world.heal)
    formed = world.wait_for(world.leader, "a leader")
    world.wait_for(lambda: len(world.running()) == count and world.is_settled(), "the group to settle")
    world.finish()
    return {"longest time to a leader (s)": formed}


def _show_majorities(world: World, pods: list[Pod], seconds: float) -> None:
    """For `seconds`, show each pod only itself and a random majority, so that any two answers overlap."""
    for pod in pods:
        world.zone.add(pod.address)
        others = world.rng.sample([other for other in pods if other is not pod], len(pods) // 2)
        pod.resolver.visible = {pod.address, *(other.address for other in others)}
        world.timeline.after(seconds, setattr, pod.resolver, "visible", None)


def partitioned(run: Run) -> Results:
    """Partition all members from three new pods while DNS lists them all. The new pods must not bootstrap."""
    world = run.world()
    _form(world)
    old, new = world.running(), [world.create_pod() for _ in range(3)]
    world.partition(old, new)
    for pod in new:
        world.start_pod(pod)
    world.run(run.size(30, 300))
    for pod in new:
        why = pod.replica.elastic.why()
        world.checkers.require(any(silent.address in why for silent in old), f"{pod} names no silent address")
    return _reunite(world)


def _start_hidden(world: World, count: int, **arguments: object) -> list[Pod]:
    """Start pods that cannot reach the running ones, and whose DNS answers list only the new pods."""
    old, new = world.running(), [world.create_pod(**arguments) for _ in range(count)]
    world.partition(old, new)
    for pod in new:
        pod.resolver.visible = {each.address for each in new}
        world.start_pod(pod)
    return new


def _reunite(world: World) -> Results:
    """End all partitions and DNS faults. The pods must then form one group."""
    world.heal()
    world.zone.error = ""
    for pod in world.running():
        pod.resolver.visible = None
    joined = world.wait_until_settled()
    world.finish()
    return {"longest time to join (s)": joined}


def brief_omission(run: Run) -> Results:
    """DNS omits the partitioned members briefly, and then lists them or fails. Nothing may bootstrap."""
    world = run.world()
    _form(world)
    new = _start_hidden(world, 3)
    world.run(world.rng.uniform(0.4, 1.1) * run.options.election_timeout[1])
    if world.rng.random() < 0.5:
        world.zone.error = "Temporary failure in name resolution"
    for pod in new:
        pod.resolver.visible = None
    world.run(20)
    return _reunite(world)


def too_few(run: Run) -> Results:
    """DNS omits the partitioned members. The new pods are fewer than `expect`, or have `join=True`."""
    world = run.world()
    _form(world)
    if world.rng.random() < 0.5:
        _start_hidden(world, world.rng.choice((1, 2)))
    else:
        _start_hidden(world, 3, expect=0)
    world.run(20)
    return _reunite(world)


def stranded_spares(run: Run) -> Results:
    """DNS omits the partitioned members. Spares have seen the group, so they must not bootstrap another."""
    world = run.world()
    _form(world)
    world.deploy(4)
    world.wait_until_settled()
    spares = world.deploy(3)
    world.wait_for(lambda: all(pod.replica.discovery.spare for pod in spares), "three spares")
    world.partition(spares)
    moves = world.rng.random() < 0.5
    for pod in spares:
        pod.resolver.visible = {each.address for each in spares}
        if moves:  # another process of the host takes over
            world.kill(pod.name, power=False)
            world.start_pod(pod)
    world.run(25)
    return _reunite(world)


def one_shared_address(run: Run) -> Results:
    """Two partitioned sets of empty pods have one address in common in their DNS answers. Only one may bootstrap."""
    world = run.world()
    rng = world.rng
    shared = world.add_pod()
    sides = [world.deploy(rng.randint(2, 4)) for _ in range(2)]
    world.partition(*sides)
    for side in sides:
        for pod in side:
            pod.resolver.visible = {each.address for each in (shared, *side)}
    shared.resolver.visible = rng.choice((None, sides[0][0].resolver.visible))
    if rng.random() < 0.5:
        world.timeline.after(rng.uniform(3, 8), world.restart, shared, rng.uniform(0, 1))
    world.run(20)
    return _reunite(world)


def interrupted_bootstrap(run: Run) -> Results:
    """One pod is partitioned from a group just as its members are chosen. It must not help to bootstrap another."""
    world = run.world()
    shared, *first = world.deploy(4)
    world.run_until(lambda: any(pod.replica.identity.group_number for pod in first), 60.0)
    world.partition(first, [shared])
    later = [world.create_pod() for _ in range(3)]
    world.partition(first, later)
    for pod in (shared, *later):
        pod.resolver.visible = {each.address for each in (shared, *later)}
        world.start_pod(pod)
    if world.rng.random() < 0.5:
        world.restart(shared)
    # After 20 election timeouts the others would abandon the chosen members, because DNS omits them.
    world.run(12 * run.options.election_timeout[1])
    return _reunite(world)


def recreate(run: Run) -> Results:
    """Kill all pods right after a grant and start new ones, whose clocks differ by up to 10 s."""
    world = run.world(options=replace(run.options, session_ttl=stream(run.seed, "ttl").choice((10.0, 10.0, 60.0))))
    rng, longest = world.rng, 0.0
    world.wall_start += rng.uniform(0, 60)
    world.workload.interval = 2.0
    world.workload.start()
    for _ in range(run.size(2, 21)):
        skews = rng.choice(((-5.0,), (5.0,), (-5.0, 0.0, 5.0)))
        pods = [world.add_pod(skew=rng.choice(skews)) for _ in range(3)]
        longest = max(longest, world.wait_for_grant())
        for pod in pods:
            world.kill_pod(pod)
    return {"longest time to the first grant (s)": longest}


def late_bootstrap(run: Run) -> Results:
    """Pods that started before a group bootstrap after it has vanished. Their tokens must be higher."""
    world = run.world()
    world.wall_start += 5  # a minute ends between the two starts
    waiting = world.deploy(3, listed_after=math.inf)
    world.run(3)
    first = [world.create_pod() for _ in range(3)]
    world.partition(waiting)
    for pod in first:
        world.start_pod(pod)
    world.workload.interval = 5.0
    world.workload.start()
    world.wait_for_grant()
    for pod in first:
        world.kill_pod(pod)
    for pod in waiting:
        world.zone.add(pod.address)
    return {"longest time to the first grant (s)": world.wait_for_grant()}


def long_session(run: Run) -> Results:
    """A client with a long `session_ttl` asks for the lock, and all pods are replaced. No two holds may overlap."""
    world = run.world()
    _form(world)
    client = Client(world, replace(run.options, session_ttl=300.0))
    world.wait_for(lambda: client.request.outcome or client.is_rejected, "a response to the client")
    for pod in world.running():
        world.kill_pod(pod)
    world.deploy(3)
    world.workload.interval = 5.0
    world.workload.start()
    return {"longest time to the first grant (s)": world.wait_for_grant()}


def at_rest(run: Run) -> Results:
    """Leave a settled group with learners and spares alone. It must write nothing, and rarely query DNS."""
    world = run.world()
    pods = world.deploy(world.rng.choice((3, 5, 9)))
    world.wait_until_settled()
    world.workload.acquire(world.leader().process)
    world.wait_for_grant()
    world.run(10)
    since, core = world.now, world.leader().replica.core
    index, frames, seconds = core.log.last_index, world.network.sent, run.size(40, 600)
    world.run(seconds)
    world.checkers.require(core.log.last_index == index, f"{core.log.last_index - index} log entries at rest")
    for pod in pods:
        intervals = [later - earlier for earlier, later in pairwise(pod.resolver.lookups) if earlier >= since]
        world.checkers.require(min(intervals, default=math.inf) >= _REST_INTERVAL, f"{pod} queries DNS too often")
    return {"most frames per pod and second": (world.network.sent - frames) / seconds / len(pods)}


def chaos(run: Run) -> Results:
    """Add, stop and kill pods under partitions, pauses, restarts, lost frames and DNS failures.

    A pod is deleted only while the group keeps a majority, so it must settle once the faults end.
    """
    rng = stream(run.seed, "chaos")
    loss = rng.choice((0.0, 0.02, 0.1))
    world = run.world(
        voters=rng.choice((3, 3, 5)),
        options=replace(run.options, snapshot_entries=rng.choice((20, 10_000))),
        conditions=NetworkConditions(jitter=0.02, loss=loss, duplicate=loss, late=loss / 4, hold=rng.random() < 0.5),
        hardware=Hardware(sync_time=rng.choice((0.0, 0.01)), snapshot_time=0.05, segment_bytes=1 << 16),
        notice=rng.choice((0.0, 1.0)),
    )
    world.deploy(world.voters + rng.choice((0, 1, 2, 5)))
    world.workload.start()
    if rng.random() < 0.7:
        world.wait_until_settled()
    faults = Faults(world, rng.choice((3.0, 8.0)))
    for _ in range(run.size(15, 100)):
        world.run(rng.expovariate(1 / 4))
        pods = [pod for pod in world.running() if not pod.terminating]
        if len(pods) <= world.voters or (len(pods) < world.voters + 6 and rng.random() < 0.4):
            world.add_pod(listed_after=rng.choice((0.0, 3.0, 30.0)) if world.checkers.groups else 0.0)
        elif _can_spare(world, victim := rng.choice(pods)):
            rng.choice((world.terminate, world.kill_pod))(victim)
    faults.stop()
    world.run(1)
    settled = world.wait_for(
        lambda: all(pod.process or pod.ended_at for pod in world.pods.values()) and world.is_settled(),
        "the group to settle",
    )
    world.workload.release_chance = 1.0
    world.wait_for_grant()
    world.finish()
    return {"longest time to settle (s)": settled}


def _can_spare(world: World, victim: Pod) -> bool:
    """Return whether every membership in a log that may still commit has a majority without `victim`."""
    staying = {
        pod.member for pod in world.pods.values() if pod is not victim and pod.ended_at is None and not pod.terminating
    }
    leader = world.leader()
    if leader is None:
        return False
    core = leader.replica.core
    quorums = [*core.membership.quorums, *core.history.at(core.commit)[1].quorums]
    return all(2 * len(staying.intersection(voters)) > len(voters) for voters in quorums)


SCENARIOS: dict[str, Callable[[Run], Results]] = {
    scenario.__name__: scenario
    for scenario in (
        rollouts,
        client_holds,
        unlisted_rollout,
        scaling,
        voters_stop,
        kills,
        no_successor,
        bootstrap,
        partitioned,
        brief_omission,
        too_few,
        stranded_spares,
        one_shared_address,
        interrupted_bootstrap,
        recreate,
        late_bootstrap,
        long_session,
        at_rest,
        chaos,
    )
}
