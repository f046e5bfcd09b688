"""The first process in a round's namespaces. When it exits, the kernel removes the hosts and their processes."""

import json
import signal
import sys
import time
from pathlib import Path

from real.campaigns.drill.hosts import create_hosts
from real.campaigns.drill.injections import ONE_HOST_FAULTS, choose
from real.k8s.isolation import protect_machine
from support.namespaces import Namespaces


def main(directory: str, number: str, seed: str, minutes: str) -> None:
    signal.signal(signal.SIGALRM, lambda *_: sys.exit("The round has reached its time limit."))
    signal.setitimer(signal.ITIMER_REAL, float(minutes) * 60)
    protect_machine(Path(directory))
    fault, index = choose(int(number), int(seed))
    network = Namespaces("1" if fault in ONE_HOST_FAULTS else "123")
    hosts = create_hosts(network)
    fault(hosts[index])
    state = {"number": int(number), "seed": int(seed), "hosts": [vars(host) for host in hosts]}
    Path(directory, "round.json").write_text(json.dumps(state))
    print("ready", flush=True)
    while not Path(directory, "revealed").exists():
        time.sleep(0.5)
    time.sleep(2)  # lets the operator's command exit


if __name__ == "__main__":
    main(*sys.argv[1:])
