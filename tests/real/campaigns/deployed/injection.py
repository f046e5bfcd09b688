"""The faults of the campaign.

Each function injects one fault, heals it, and returns evidence that the fault had an effect: a count of dropped
packets, lost bytes, or processes that were killed or stopped. A fault that returns 0 does not count.
"""

import os
import random
import signal
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple

from coord._platform.clock import clock
from real.campaigns.deployed.deployment import CLIENTS, HELPER, HOSTS, MEMBERS, PRELOADED, SLOTS, THREAD, Deployment
from real.campaigns.deployed.service import OPTIONS
from real.campaigns.deployed.workload import STEADY_SECONDS
from support.namespaces import Way
from support.waiting import MAX_WAIT


class Fault(NamedTuple):
    name: str
    #: The unit of the number that `inject` returns.
    evidence: str
    inject: Callable[[Deployment, random.Random], int]
    #: Whether writes must resume promptly: no process has to start, and no TCP backoff has to pass.
    brief: bool = False


def _duration(rng: random.Random) -> float:
    """Draw a length in seconds: around an election timeout, or longer than a session."""
    return rng.uniform(1.0, 4.0) if rng.random() < 0.7 else OPTIONS.session_ttl + rng.uniform(1.0, 4.0)


def _follower(deployment: Deployment, rng: random.Random) -> str:
    return rng.choice(MEMBERS.replace(deployment.leader(), ""))


# -- Network


def _partition(deployment: Deployment, ways: Iterable[Way], seconds: float) -> int:
    network = deployment.network
    before = network.dropped()
    network.cut(ways)
    time.sleep(seconds)
    network.cut(())
    return network.dropped() - before


def isolate_leader(deployment: Deployment, rng: random.Random) -> int:
    """Partition the leader's host for longer than a session, so that its workers lose their locks."""
    leader = deployment.leader()
    ways = [way for way in deployment.network.ways if leader in way]
    return _partition(deployment, ways, OPTIONS.session_ttl + rng.uniform(1.0, 3.0))


def partition(deployment: Deployment, rng: random.Random) -> int:
    """Cut any host off in one or both directions, or cut one link, or split the hosts in halves."""
    one, other = rng.sample(HOSTS, 2)
    shapes: list[Callable[[Way], bool]] = [
        lambda way: one in way,
        lambda way: way[0] == one,
        lambda way: way[1] == one,
        lambda way: set(way) == {one, other},
        lambda way: len({one, other} & set(way)) == 1,
    ]
    return _partition(deployment, filter(rng.choice(shapes), deployment.network.ways), _duration(rng))


def _reset(deployment: Deployment, *ways: Way) -> int:
    """Drop packets until some writes are in flight, then abort the connections. Too short to cause an election."""
    network = deployment.network
    network.cut(ways)
    time.sleep(1.5 * STEADY_SECONDS)
    lost = network.reset(*ways)
    network.cut(())
    return lost


def reset_to_leader(deployment: Deployment, rng: random.Random) -> int:
    return _reset(deployment, (_follower(deployment, rng), deployment.leader()))


def reset_from_leader(deployment: Deployment, rng: random.Random) -> int:
    return _reset(deployment, (deployment.leader(), _follower(deployment, rng)))


def reset_clients(deployment: Deployment, rng: random.Random) -> int:
    """Lose either the requests of all clients or the answers."""
    requests = rng.random() < 0.5
    return _reset(deployment, *((CLIENTS, member) if requests else (member, CLIENTS) for member in MEMBERS))


# -- Processes


def _state(pid: int) -> str:
    """Return the state letter of a process, as `ps` shows it; "Z" if the process is gone."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except FileNotFoundError, ProcessLookupError:
        return "Z"


def _reaches(pid: int, state: str) -> bool:
    deadline = clock() + MAX_WAIT
    while _state(pid) != state and clock() < deadline:
        time.sleep(0.01)
    return _state(pid) == state


def _kill(deployment: Deployment, host: str, pid: int) -> int:
    alive = _state(pid) != "Z"
    deployment.kill(host, pid)
    return int(alive and _reaches(pid, "Z"))


def _pause(pid: int, seconds: float) -> int:
    os.kill(pid, signal.SIGSTOP)
    try:
        stopped = _reaches(pid, "T")
        time.sleep(seconds)
    finally:
        os.kill(pid, signal.SIGCONT)
    return int(stopped)


def kill_member_worker(deployment: Deployment, rng: random.Random) -> int:
    return _kill(deployment, THREAD, deployment.member(THREAD))


def kill_helper(deployment: Deployment, rng: random.Random) -> int:
    return _kill(deployment, HELPER, deployment.member(HELPER))


def kill_any_worker(deployment: Deployment, rng: random.Random) -> int:
    """Kill a client or a worker, which may be the one that runs a member or has started the helper."""
    slot = rng.choice(list(SLOTS))
    return _kill(deployment, slot[0], deployment.worker(slot))


def kill_service(deployment: Deployment, rng: random.Random) -> int:
    """Kill all processes of a host, and start its service again as systemd does."""
    # No other fault kills the preloaded member, so its host is twice as likely.
    host = rng.choice(PRELOADED + MEMBERS)
    member = deployment.member(host)
    deployment.kill_service(host)
    killed = _reaches(member, "Z")
    time.sleep(rng.uniform(0.0, 2.0))
    deployment.start(host)
    return int(killed)


def pause_leader(deployment: Deployment, rng: random.Random) -> int:
    return _pause(deployment.member(deployment.leader()), _duration(rng))


def pause_follower(deployment: Deployment, rng: random.Random) -> int:
    return _pause(deployment.member(_follower(deployment, rng)), _duration(rng))


def pause_any_worker(deployment: Deployment, rng: random.Random) -> int:
    return _pause(deployment.worker(rng.choice(list(SLOTS))), _duration(rng))


FAULTS = (
    Fault("isolate the leader", "packets dropped", isolate_leader),
    Fault("other partitions", "packets dropped", partition),
    Fault("reset follower to leader", "bytes lost", reset_to_leader, brief=True),
    Fault("reset leader to follower", "bytes lost", reset_from_leader, brief=True),
    Fault("reset clients", "bytes lost", reset_clients, brief=True),
    Fault("kill the member's worker", "killed", kill_member_worker),
    Fault("kill the helper", "killed", kill_helper),
    Fault("kill any worker", "killed", kill_any_worker),
    Fault("kill a whole service", "killed", kill_service),
    Fault("pause the leader", "stopped", pause_leader),
    Fault("pause a follower", "stopped", pause_follower),
    Fault("pause any worker", "stopped", pause_any_worker),
)
