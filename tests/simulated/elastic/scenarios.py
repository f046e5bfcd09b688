"""Scenarios for elastic groups. The seed decides timing, order, DNS delays and faults.

Each scenario returns its measurements. By default it repeats its step only a few times, so that many seeds are cheap.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import pairwise

from coord.options import Options
from coord.testing.hardware import Hardware
from coord.testing.network import NetworkConditions
from coord.testing.random_streams import stream
from simulated.elastic.client import Client
from simulated.elastic.faults import Faults
from simulated.elastic.simulation import OPTIONS, STOP_SECONDS, ElasticSimulation, Pod

Results = dict[str, float]
#: The minimum seconds between two lookups in an idle group. A lookup is two queries: A and AAAA.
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

    def sim(self, **arguments: object) -> ElasticSimulation:
        sim = ElasticSimulation(self.seed, trace=self.trace, **{"options": self.options, **arguments})
        sim.reuse_addresses = sim.rng.random() < 0.5
        return sim

    def size(self, short: int, full: int) -> int:
        return full if self.full else short


def _form(sim: ElasticSimulation) -> None:
    """Form a group of three pods."""
    sim.deploy(3)
    sim.wait_until_settled()


def _serve(sim: ElasticSimulation, replicas: int) -> None:
    """Form a group of `replicas` pods that grants locks, and start the workload."""
    _form(sim)
    sim.workload.acquire(sim.leader().process)
    sim.wait_for_grant()
    sim.deploy(replicas - 3)
    sim.wait_until_settled()
    sim.workload.start()


def _wait_for_exit(sim: ElasticSimulation, pods: list[Pod]) -> float:
    return sim.wait_for(lambda: all(pod.process is None for pod in pods), f"{pods} to exit", STOP_SECONDS + 1)


def _require_kept_holds(sim: ElasticSimulation) -> None:
    sim.checkers.require(not sim.workload.lost_holds, f"lost holds: {sim.workload.lost_holds}")


def _roll_out(sim: ElasticSimulation) -> float:
    """Replace all pods, and return the longest time that a stop took."""
    rng, longest_stop = sim.rng, 0.0
    old, surge = sim.running(), rng.choice((1, 1, 2, 3))
    rng.shuffle(old)
    while old:
        batch, old = old[:surge], old[surge:]
        new = [sim.add_pod(listed_after=rng.choice((0.0, 0.0, 0.5, 2.0))) for _ in batch]
        sim.wait_for(lambda new=new: all(pod.ready for pod in new), f"{new} to be ready")
        sim.run(rng.uniform(0, 0.5))
        for pod in batch:
            sim.terminate(pod)
        # Kubernetes does not wait for terminating pods.
        if not old or rng.random() < 0.5:
            longest_stop = max(longest_stop, _wait_for_exit(sim, batch))
    return longest_stop


def rollouts(run: Run) -> Results:
    """Replace three replicas by pods with new names, one at a time or several at once."""
    sim = run.sim()
    _serve(sim, 3)
    longest_stop = max(_roll_out(sim) for _ in range(run.size(1, 40)))
    sim.wait_until_settled()
    sim.finish()
    _require_kept_holds(sim)
    return {"longest write (s)": sim.workload.longest_write, "longest stop (s)": longest_stop}


def _require_three_voters(sim: ElasticSimulation) -> None:
    sim.checkers.require(sim.checkers.fewest_voters >= 3, f"too few voters: {sim.checkers.fewest_voters}")


def stale_dns_rollout(run: Run) -> Results:
    """Roll out while DNS answers come from a 30 s cache. The group must keep three voters."""
    sim = run.sim(recover=run.seed % 2 == 1)
    _serve(sim, 3)
    sim.zone.cache = 30.0
    # The cached answer must have the first pods.
    sim.run(30.0 - sim.now % 30.0 + sim.rng.uniform(0, 10))
    for _ in range(run.size(1, 20)):
        _roll_out(sim)
    sim.wait_until_settled()
    sim.finish()
    _require_kept_holds(sim)
    _require_three_voters(sim)
    return {"longest write (s)": sim.workload.longest_write}


def stop_first_rollout(run: Run) -> Results:
    """Stop each pod before its successor starts, as with `maxSurge: 0`. DNS may be stale."""
    sim = run.sim()
    rng = sim.rng
    _serve(sim, rng.choice((3, 3, 5)))
    lag = rng.choice((0.0, 5.0))
    for _ in range(run.size(1, 20)):
        for old in rng.sample(sim.running(), len(sim.running())):
            sim.terminate(old)
            _wait_for_exit(sim, [old])
            new = sim.add_pod(listed_after=lag)
            sim.wait_for(lambda new=new: new.ready, f"{new} to be ready")
    sim.wait_until_settled()
    sim.finish()
    _require_kept_holds(sim)
    return {"longest write (s)": sim.workload.longest_write}


def no_grace_rollout(run: Run) -> Results:
    """Kill the old pods 3 s apart, once their successors are ready. DNS may not list the successors yet."""
    sim = run.sim(notice=1.0)
    rng = sim.rng
    _serve(sim, 3)
    lag = rng.choice((0.0, 30.0))
    for _ in range(run.size(2, 20)):
        old, surge = rng.sample(sim.running(), 3), rng.choice((1, 3))
        for number, pod in enumerate(old):
            new = sim.deploy(surge if number % surge == 0 else 0, listed_after=lag)
            sim.wait_for(lambda new=new: all(each.ready for each in new), f"{new} to be ready")
            sim.kill_pod(pod)
            sim.run(3.0)
            sim.checkers.require(len(sim.voter_pods()) >= 3, f"slow replacement: the vote of {pod} has not moved")
    sim.wait_until_settled()
    sim.finish()
    _require_three_voters(sim)
    return {"longest write (s)": sim.workload.longest_write}


def crashing_release(run: Run) -> Results:
    """Three new pods catch up and then crash together. They must not have received a vote."""
    sim = run.sim()
    _serve(sim, 3)
    new = sim.deploy(3)
    sim.wait_until_settled()
    sim.run(sim.rng.uniform(0, 15))
    for pod in new:
        sim.kill_pod(pod)
    sim.checkers.require(len(sim.voter_pods()) == 3, "a vote moved without a reason")
    sim.wait_until_settled()
    sim.finish()
    return {"longest write (s)": sim.workload.longest_write}


def brief_pauses(run: Run) -> Results:
    """Pause followers for less than a second, and the leader for a little longer. No vote may move."""
    sim = run.sim(options=OPTIONS, notice=float(run.seed % 2))
    _serve(sim, 5)
    leader = sim.leader()
    changed_at = leader.replica.core.history.latest_index
    for _ in range(run.size(8, 100)):
        pod = sim.rng.choice(sim.voter_pods())
        sim.pause(pod.name, 1.1 if pod is sim.leader() else sim.rng.uniform(0.3, 0.9))
        sim.run(sim.rng.uniform(1.5, 2.5))
    sim.checkers.require(leader.replica.core.history.latest_index == changed_at, "churn: the membership has changed")
    sim.finish()
    return {"longest write (s)": sim.workload.longest_write}


def client_holds(run: Run) -> Results:
    """A client holds the lock while every member is replaced. It must keep the lock."""
    sim = run.sim()
    _form(sim)
    client = Client(sim, run.options)
    sim.wait_for_grant()
    sim.workload.start()
    for _ in range(run.size(2, 40)):
        _roll_out(sim)
    sim.run(run.options.session_ttl)
    sim.checkers.require(sim.checkers.holders() == [client], "the client lost its lock")
    sim.finish()
    return {"longest write (s)": sim.workload.longest_write}


def unlisted_rollout(run: Run) -> Results:
    """Stop all three replicas while DNS does not list their successors yet. The group must survive."""
    sim = run.sim()
    rng = sim.rng
    _serve(sim, 3)
    old, new = sim.running(), sim.deploy(3, listed_after=30.0)
    sim.wait_for(lambda: all(pod.ready for pod in new), f"{new} to be ready")
    spread = rng.choice((0.0, 1.0, 8.0))
    for pod in old:
        sim.timeline.after(rng.uniform(0, spread), sim.terminate, pod)
    sim.run(spread)
    _wait_for_exit(sim, old)
    sim.wait_until_settled()
    sim.finish()
    _require_kept_holds(sim)
    return {"longest write (s)": sim.workload.longest_write}


def scaling(run: Run) -> Results:
    """Scale from 3 replicas to many, to 3, to 1 and to 3 under load. The short form scales to 9 instead of 30."""
    sim = run.sim()
    rng, longest = sim.rng, 0.0
    _serve(sim, 3)
    for replicas in (run.size(9, 30), 3, 1, 3):
        pods = sim.running()
        sim.deploy(replicas - len(pods))
        spread = rng.choice((0.0, 0.05, 1.0))
        for pod in rng.sample(pods, max(0, len(pods) - replicas)):
            sim.timeline.after(rng.uniform(0, spread), sim.terminate, pod)
        sim.run(spread + 0.1)
        longest = max(longest, sim.wait_until_settled())
        sim.run(rng.uniform(0, 1))
    sim.finish()
    _require_kept_holds(sim)
    return {"longest write (s)": sim.workload.longest_write, "longest time to settle (s)": longest}


def voters_stop(run: Run) -> Results:
    """Send SIGTERM to all three voters of six members together."""
    sim = run.sim()
    _serve(sim, 6)
    sim.run(sim.rng.uniform(0, 1))
    voters, spread = sim.voter_pods(), sim.rng.choice((0.0, 0.005, 0.2))
    for pod in voters:
        sim.timeline.after(sim.rng.uniform(0, spread), sim.terminate, pod)
    stop = _wait_for_exit(sim, voters)
    sim.wait_until_settled()
    sim.finish()
    _require_kept_holds(sim)
    return {"longest write (s)": sim.workload.longest_write, "longest stop (s)": stop}


def kills(run: Run) -> Results:
    """Kill one voter of five members and start a new pod, repeatedly. The short form does not wait 20 s in between."""
    sim = run.sim(notice=stream(run.seed, "notice").choice((0.0, 1.0)))
    rng, longest = sim.rng, 0.0
    _serve(sim, 5)
    for _ in range(run.size(1, 30)):
        sim.run(rng.uniform(0, 1))
        killed_at, victim = sim.now, rng.choice(sim.voter_pods())
        sim.kill_pod(victim, unlisted_after=rng.choice((0.0, 5.0, 30.0)))
        sim.timeline.after(rng.uniform(0, 2), sim.add_pod)
        longest = max(longest, sim.wait_for(lambda: len(sim.voter_pods()) >= 3, "three live voters"))
        sim.wait_for(lambda: len(sim.running()) == 5 and sim.is_settled(), "the group to settle")
        sim.run(killed_at + run.size(0, 20) - sim.now)
    sim.finish()
    _require_kept_holds(sim)
    return {"longest write (s)": sim.workload.longest_write, "longest time to three live voters (s)": longest}


def no_successor(run: Run) -> Results:
    """Kill a voter of a group without learners. It must stay a voter until it has a successor."""
    sim = run.sim(voters=(3, 5)[run.seed % 2])
    sim.reuse_addresses = False
    sim.deploy(sim.voters)
    sim.wait_until_settled()
    sim.kill_pod(sim.rng.choice(sim.running()))
    sim.run(12 * run.options.election_timeout[1])
    sim.add_pod(listed_after=sim.rng.choice((0.0, 10.0)))
    replaced = sim.wait_until_settled()
    sim.finish()
    return {"longest time to replace (s)": replaced}


def bootstrap(run: Run) -> Results:
    """Start 3 to 12 empty pods in random order, with stale or partial DNS answers of which any two overlap."""
    sim = run.sim()
    rng = sim.rng
    count = rng.randint(3, 12) if run.full else min(rng.randint(3, 12), rng.randint(3, 12))
    spread, lag = rng.choice((0.0, 2.0, 8.0, 20.0)), rng.choice((0.0, 3.0, 10.0, 30.0))
    pods = [sim.create_pod(listed_after=math.inf) for _ in range(count)]
    if rng.random() < 0.5:
        # The zone only grows, so any two answers that are not empty have the first address in common.
        for pod in pods:
            start = rng.uniform(0, spread)
            sim.timeline.after(start, sim.start_pod, pod)
            sim.timeline.after(max(0.0, start + rng.uniform(-2, 2)), sim.zone.add, pod.address)
            pod.resolver.lag = rng.uniform(0, lag)
    else:
        _show_majorities(sim, pods, rng.uniform(0, lag))
        for pod in pods:
            sim.timeline.after(rng.uniform(0, spread / 2), sim.start_pod, pod)
    if rng.random() < 0.3:
        sim.partition(rng.sample(pods, count // 2))
        sim.timeline.after(rng.uniform(0, 15), sim.heal)
    formed = sim.wait_for(sim.leader, "a leader")
    sim.wait_for(lambda: len(sim.running()) == count and sim.is_settled(), "the group to settle")
    sim.finish()
    return {"longest time to a leader (s)": formed}


def _show_majorities(sim: ElasticSimulation, pods: list[Pod], seconds: float) -> None:
    """For `seconds`, show each pod only itself and a random majority, so that any two answers overlap."""
    for pod in pods:
        sim.zone.add(pod.address)
        others = sim.rng.sample([other for other in pods if other is not pod], len(pods) // 2)
        pod.resolver.visible = {pod.address, *(other.address for other in others)}
        sim.timeline.after(seconds, setattr, pod.resolver, "visible", None)


def partitioned(run: Run) -> Results:
    """Partition all members from three new pods while DNS lists them all. The new pods must not bootstrap."""
    sim = run.sim()
    _form(sim)
    old, new = sim.running(), [sim.create_pod() for _ in range(3)]
    sim.partition(old, new)
    for pod in new:
        sim.start_pod(pod)
    sim.run(run.size(30, 300))
    for pod in new:
        why = pod.replica.elastic.why()
        sim.checkers.require(any(silent.address in why for silent in old), f"{pod} does not report the silent address")
    return _reunite(sim)


def _start_hidden(sim: ElasticSimulation, count: int, **arguments: object) -> list[Pod]:
    """Start pods that cannot reach the running ones, and whose DNS answers list only the new pods."""
    old, new = sim.running(), [sim.create_pod(**arguments) for _ in range(count)]
    sim.partition(old, new)
    for pod in new:
        pod.resolver.visible = {each.address for each in new}
        sim.start_pod(pod)
    return new


def _reunite(sim: ElasticSimulation) -> Results:
    """End all partitions and DNS faults. The pods must then form one group."""
    sim.heal()
    sim.zone.error = ""
    for pod in sim.running():
        pod.resolver.visible = None
    joined = sim.wait_until_settled()
    sim.finish()
    return {"longest time to join (s)": joined}


def brief_omission(run: Run) -> Results:
    """DNS omits the partitioned members briefly, and then lists them or fails. Nothing may bootstrap."""
    sim = run.sim()
    _form(sim)
    new = _start_hidden(sim, 3)
    sim.run(sim.rng.uniform(0.4, 1.1) * run.options.election_timeout[1])
    if sim.rng.random() < 0.5:
        sim.zone.error = "Temporary failure in name resolution"
    for pod in new:
        pod.resolver.visible = None
    sim.run(20)
    return _reunite(sim)


def too_few(run: Run) -> Results:
    """DNS omits the partitioned members. The new pods are fewer than `expect`, or have `join=True`."""
    sim = run.sim()
    _form(sim)
    if sim.rng.random() < 0.5:
        _start_hidden(sim, sim.rng.choice((1, 2)))
    else:
        _start_hidden(sim, 3, expect=0)
    sim.run(20)
    return _reunite(sim)


def stranded_spares(run: Run) -> Results:
    """DNS omits the partitioned members. Spares have seen the group, so they must not bootstrap another."""
    sim = run.sim()
    _form(sim)
    sim.deploy(4)
    sim.wait_until_settled()
    spares = sim.deploy(3)
    sim.wait_for(lambda: all(pod.replica.discovery.spare for pod in spares), "three spares")
    sim.partition(spares)
    restarts = sim.rng.random() < 0.5
    for pod in spares:
        pod.resolver.visible = {each.address for each in spares}
        if restarts:
            sim.kill(pod.name, power=False)
            sim.start_pod(pod)
    sim.run(25)
    return _reunite(sim)


def one_shared_address(run: Run) -> Results:
    """Two partitioned sets of empty pods have one address in common in their DNS answers. Only one may bootstrap."""
    sim = run.sim()
    rng = sim.rng
    shared = sim.add_pod()
    sides = [sim.deploy(rng.randint(2, 4)) for _ in range(2)]
    sim.partition(*sides)
    for side in sides:
        for pod in side:
            pod.resolver.visible = {each.address for each in (shared, *side)}
    shared.resolver.visible = rng.choice((None, sides[0][0].resolver.visible))
    if rng.random() < 0.5:
        sim.timeline.after(rng.uniform(3, 8), sim.restart, shared, rng.uniform(0, 1))
    sim.run(20)
    return _reunite(sim)


def interrupted_bootstrap(run: Run) -> Results:
    """One pod is partitioned from a group just as its members are chosen. It must not help to bootstrap another."""
    sim = run.sim()
    shared, *first = sim.deploy(4)
    sim.run_until(lambda: any(pod.replica.identity.group_number for pod in first), 60.0)
    sim.partition(first, [shared])
    later = [sim.create_pod() for _ in range(3)]
    sim.partition(first, later)
    for pod in (shared, *later):
        pod.resolver.visible = {each.address for each in (shared, *later)}
        sim.start_pod(pod)
    if sim.rng.random() < 0.5:
        sim.restart(shared)
    # After 20 election timeouts the others would abandon the chosen members, because DNS omits them.
    sim.run(12 * run.options.election_timeout[1])
    return _reunite(sim)


def recreate(run: Run) -> Results:
    """Kill all pods right after a grant and start new ones, whose clocks differ by up to 10 s."""
    sim = run.sim(options=replace(run.options, session_ttl=stream(run.seed, "ttl").choice((10.0, 10.0, 60.0))))
    rng, longest = sim.rng, 0.0
    _start_at_any_second(sim)
    for _ in range(run.size(2, 21)):
        skews = rng.choice(((-5.0,), (5.0,), (-5.0, 0.0, 5.0)))
        pods = [sim.add_pod(skew=rng.choice(skews)) for _ in range(3)]
        longest = max(longest, sim.wait_for_grant())
        for pod in pods:
            sim.kill_pod(pod)
    return {"longest time to the first grant (s)": longest}


def _start_at_any_second(sim: ElasticSimulation) -> None:
    sim.wall_start += sim.rng.uniform(0, 60)
    sim.workload.interval = 2.0
    sim.workload.start()


def slow_successor(run: Run) -> Results:
    """Like `recreate`, but the clocks of every second group are 10 s behind."""
    sim = run.sim()
    _start_at_any_second(sim)
    longest = 0.0
    for number in range(run.size(2, 20)):
        pods = [sim.add_pod(skew=-10.0 * (number % 2)) for _ in range(3)]
        longest = max(longest, sim.wait_for_grant())
        for pod in pods:
            sim.kill_pod(pod)
    return {"longest time to the first grant (s)": longest}


def recovery_then_recreation(run: Run) -> Results:
    """A group recovers, and is then replaced by an empty one that does not know of the recovery.

    A survivor knows the old tokens, so they must rise even if its clock is far behind.
    """
    sim = run.sim(recover=True)
    sim.checkers.allow_second_group = True
    _start_at_any_second(sim)
    pods = [sim.add_pod(skew=skew) for skew in (0.0, 5.0, 10.0)]
    sim.wait_for_grant()
    sim.run(1)
    survivor = pods.pop(sim.rng.randrange(3))
    survivor.skew -= sim.rng.choice((0, 100))
    for pod in pods:
        sim.kill_pod(pod)
    sim.wait_for(lambda: len(sim.checkers.groups) > 1, "a recovery")
    waited = sim.wait_for_grant(200)
    sim.kill_pod(survivor)
    for _ in range(3):
        sim.add_pod(skew=survivor.skew - 10)
    sim.wait_for_grant()
    return {"longest wait after the recovery (s)": waited}


def cold_boot(run: Run) -> Results:
    """All hosts lose power. A minority boots first, and the others boot before, during or after its recovery.

    The early hosts may be paused, partitioned or restarting at that moment. The old group must not return once it has
    been recovered.
    """
    sim = run.sim(recover=True, expect=1, voters=(3, 3, 5)[run.seed % 3])
    rng = sim.rng
    longest = run.options.election_timeout[1]
    sim.checkers.allow_second_group = True
    sim.checkers.allow_revival = False
    sim.workload.interval = 2.0
    _serve(sim, sim.voters + rng.choice((0, 0, 1)))
    sim.run(2 * _REST_INTERVAL)  # a recovery requires that the survivor has seen every member in DNS
    pods = rng.sample(sim.running(), len(sim.running()))
    early = pods[: rng.randint(1, sim.voters // 2)]
    sim.power_off(pods)
    for pod in early:
        sim.timeline.after(rng.uniform(0, 1), sim.boot, pod)
    sim.run(longest * rng.uniform(*rng.choice(((1, 19), (19.5, 21.5), (22, 30), (22, 30)))))
    silence = longest * rng.uniform(0, 8)
    fault = rng.choice(("none", "pause", "partition", "restart"))
    for pod in early:
        if fault == "pause":
            sim.pause(pod.name, silence)
        elif fault == "restart":
            sim.restart(pod, silence)
    if fault == "partition":
        sim.partition(early)
        sim.timeline.after(silence, sim.heal)
    spread = rng.choice((0.0, 1.0, 10.0))
    for pod in pods[len(early) :]:
        sim.timeline.after(rng.uniform(0, spread), sim.boot, pod, rng.choice((0.0, 2.0)))
    settled = sim.wait_for(lambda: len(sim.running()) == len(pods) and sim.is_settled(), "the group to settle", 200)
    sim.wait_for_grant()
    sim.finish()
    return {"longest time to settle (s)": settled}


def late_bootstrap(run: Run) -> Results:
    """Pods that started before a group bootstrap after it has vanished. Their tokens must be higher."""
    sim = run.sim()
    sim.wall_start += 7  # a minute ends between the two starts
    waiting = sim.deploy(3, listed_after=math.inf)
    sim.run(3)
    first = [sim.create_pod() for _ in range(3)]
    sim.partition(waiting)
    for pod in first:
        sim.start_pod(pod)
    sim.workload.interval = 5.0
    sim.workload.start()
    sim.wait_for_grant()
    for pod in first:
        sim.kill_pod(pod)
    for pod in waiting:
        sim.zone.add(pod.address)
    return {"longest time to the first grant (s)": sim.wait_for_grant()}


def long_session(run: Run) -> Results:
    """A client with a long `session_ttl` asks for the lock, and all pods are replaced. No two holds may overlap."""
    sim = run.sim()
    _form(sim)
    client = Client(sim, replace(run.options, session_ttl=300.0))
    sim.wait_for(lambda: client.request.outcome or client.is_rejected, "a response to the client")
    return _replace_all_pods(sim)


def long_hold(run: Run) -> Results:
    """A client holds the lock with a long `ttl`, and all pods are replaced. No two holds may overlap."""
    sim = run.sim()
    _form(sim)
    client = Client(sim, run.options, ttl=3600.0)
    sim.wait_for(lambda: client.request.outcome, "a response to the client")
    sim.checkers.require(sim.checkers.holders() == [client], "the long hold was refused")
    return _replace_all_pods(sim)


def _replace_all_pods(sim: ElasticSimulation) -> Results:
    for pod in sim.running():
        sim.kill_pod(pod)
    sim.deploy(3)
    sim.workload.interval = 5.0
    sim.workload.start()
    return {"longest time to the first grant (s)": sim.wait_for_grant()}


def at_rest(run: Run) -> Results:
    """Leave a settled group with learners and spares alone. It must write nothing, and rarely query DNS."""
    sim = run.sim()
    pods = sim.deploy(sim.rng.choice((3, 5, 9)))
    sim.wait_until_settled()
    sim.workload.acquire(sim.leader().process)
    sim.wait_for_grant()
    sim.run(10)
    since, core = sim.now, sim.leader().replica.core
    index, frames, seconds = core.log.last_index, sim.network.sent, run.size(40, 600)
    sim.run(seconds)
    sim.checkers.require(core.log.last_index == index, f"{core.log.last_index - index} log entries at rest")
    for pod in pods:
        intervals = [later - earlier for earlier, later in pairwise(pod.resolver.lookups) if earlier >= since]
        sim.checkers.require(min(intervals, default=math.inf) >= _REST_INTERVAL, f"{pod} queries DNS too often")
    return {"most frames per pod and second": (sim.network.sent - frames) / seconds / len(pods)}


def chaos(run: Run) -> Results:
    """Add, stop and kill pods under partitions, pauses, restarts, lost frames and DNS failures.

    A pod is deleted only while the group keeps a majority, so it must settle once the faults end.
    """
    rng = stream(run.seed, "chaos")
    loss = rng.choice((0.0, 0.02, 0.1))
    sim = run.sim(
        voters=rng.choice((3, 3, 5)),
        options=replace(run.options, snapshot_entries=rng.choice((20, 10_000))),
        conditions=NetworkConditions(jitter=0.02, loss=loss, duplicate=loss, late=loss / 4, hold=rng.random() < 0.5),
        hardware=Hardware(sync_time=rng.choice((0.0, 0.01)), snapshot_time=0.05, segment_bytes=1 << 16),
        notice=rng.choice((0.0, 1.0)),
    )
    sim.deploy(sim.voters + rng.choice((0, 1, 2, 5)))
    sim.workload.start()
    if rng.random() < 0.7:
        sim.wait_until_settled()
    faults = Faults(sim, rng.choice((3.0, 8.0)))
    for _ in range(run.size(15, 100)):
        sim.run(rng.expovariate(1 / 4))
        pods = [pod for pod in sim.running() if not pod.terminating]
        if len(pods) <= sim.voters or (len(pods) < sim.voters + 6 and rng.random() < 0.4):
            sim.add_pod(listed_after=rng.choice((0.0, 3.0, 30.0)) if sim.checkers.groups else 0.0)
        elif _can_spare(sim, victim := rng.choice(pods)):
            rng.choice((sim.terminate, sim.kill_pod))(victim)
    faults.stop()
    sim.run(1)
    settled = sim.wait_for(
        lambda: all(pod.process or pod.ended_at for pod in sim.pods.values()) and sim.is_settled(),
        "the group to settle",
    )
    sim.workload.release_chance = 1.0
    sim.wait_for_grant()
    sim.finish()
    return {"longest time to settle (s)": settled}


def _can_spare(sim: ElasticSimulation, victim: Pod) -> bool:
    """Return whether every membership in a log that may still commit has a majority without `victim`."""
    staying = {
        pod.member for pod in sim.pods.values() if pod is not victim and pod.ended_at is None and not pod.terminating
    }
    leader = sim.leader()
    if leader is None:
        return False
    core = leader.replica.core
    quorums = [*core.membership.quorums, *core.history.at(core.commit)[1].quorums]
    return all(2 * len(staying.intersection(voters)) > len(voters) for voters in quorums)


SCENARIOS: dict[str, Callable[[Run], Results]] = {
    scenario.__name__: scenario
    for scenario in (
        rollouts,
        stale_dns_rollout,
        stop_first_rollout,
        no_grace_rollout,
        crashing_release,
        brief_pauses,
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
        slow_successor,
        recovery_then_recreation,
        cold_boot,
        late_bootstrap,
        long_session,
        long_hold,
        at_rest,
        chaos,
    )
}
