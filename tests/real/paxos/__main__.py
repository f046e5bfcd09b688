"""Compares registers with the config map on three processes: latency, throughput, fairness and failover gaps. Takes
about two minutes."""

import argparse
import tempfile
import time
from collections import defaultdict
from itertools import pairwise
from statistics import median

from real.paxos.harness import group_in

ROUNDS = 5


def spans(times):
    return [1000 * (later - earlier) for earlier, later in pairwise(times)]


def speed(group):
    found = defaultdict(list)
    for _ in range(ROUNDS):
        leader, follower = group.leader(), group.followers()[0]
        for what in ("set", "put", "get", "read"):
            for role, member in (("leader", leader), ("follower", follower)):
                [times] = member.call("load", what=what, seconds=0.5)
                found[f"{what} at the {role}, ms"].append(median(spans(times)))
                found[f"{what} at the {role}, a second"].append(2 * len(times))
        for what in ("set", "put"):
            loads = [one.ask("load", what=what, seconds=2, callers=5 + (one is leader)) for one in group.alive]
            counts = [len(times) - 1 for load in loads for times in load.result()]
            found[f"{what} by 16 callers at 3 members, a second"].append(sum(counts) / 2)
            found[f"{what} by 16 callers, least share of the largest"].append(min(counts) / max(counts))
    return found


def gaps(group):
    """The victim writes the same key, so it may be its owner."""
    found = defaultdict(list)
    for _ in range(ROUNDS):
        for role in ("leader", "follower"):
            for signal in ("SIGKILL", "SIGSTOP"):
                observer, follower = group.followers()
                victim = follower if role == "follower" else group.leader()
                loads = {what: observer.ask("load", what=what, seconds=1.2) for what in ("set", "put")}
                time.sleep(0.1)
                victim.ask("load", what="set", seconds=0.6)
                time.sleep(0.3)
                victim.kill() if signal == "SIGKILL" else victim.pause()
                for what, load in loads.items():
                    found[f"longest gap of {what}, {signal} of the {role}, ms"].append(max(spans(load.result()[0])))
                victim.start() if signal == "SIGKILL" else victim.resume()
                victim.call("put", key="back", value=True)
                group.settled()
    return found


parser = argparse.ArgumentParser(prog="python tests registers", description=__doc__)
parser.add_argument("--only", choices=("speed", "gaps"))
only = parser.parse_args().only
for measure in (speed, gaps):
    if only in (None, measure.__name__):
        with tempfile.TemporaryDirectory(prefix="coord-registers-") as directory, group_in(directory) as group:
            group["a"].call("register", name="load", method="set", arguments=[0])
            for name, values in sorted(measure(group).items()):
                print(f"{name}: {median(values):.2f} ({min(values):.2f} to {max(values):.2f})")
