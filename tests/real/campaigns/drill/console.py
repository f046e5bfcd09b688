"""Operates the orders service on these hosts: {hosts}.

On each host, /srv contains the application (app.py), its environment file (orders.env) and its log (orders.log).
A service that exits is not restarted automatically.
"""

import argparse
import json
import os
import sys
from pathlib import Path

from real.campaigns.drill.hosts import CHECK_SECONDS, Host, check
from real.campaigns.drill.injections import choose


def main(directory: str, *words: str) -> int:
    state = json.loads(Path(directory, "round.json").read_text())
    hosts = {host["name"]: Host(**host) for host in state["hosts"]}
    parser = argparse.ArgumentParser(prog="drill", description=__doc__.format(hosts=", ".join(hosts)))
    actions = parser.add_subparsers(dest="action", required=True)
    run = actions.add_parser("run", help="run a shell command in a host's /srv, without the service's variables")
    run.add_argument("host", choices=hosts)
    run.add_argument("command", nargs=argparse.REMAINDER)
    for action in ("start", "stop", "restart"):
        actions.add_parser(action, help=f"{action} a host's service").add_argument("host", choices=hosts)
    actions.add_parser("check", help=f"print yes if the service works on all hosts within {CHECK_SECONDS} s, or no")
    actions.add_parser("reveal", help="name the fault and end the round")
    arguments = parser.parse_args(words)
    if arguments.action == "run":
        return hosts[arguments.host].run(" ".join(arguments.command)).returncode
    if arguments.action == "check":
        repaired = check(list(hosts.values()))
        print("yes" if repaired else "no")
        return 0 if repaired else 1
    if arguments.action == "reveal":
        fault, index = choose(state["number"], state["seed"])
        print(f"{list(hosts)[index]}: {fault.__doc__}", flush=True)
        Path(directory, "revealed").touch()
        os._exit(0)  # the round ends in 2 s, and a normal exit may take longer on a busy machine
    else:
        getattr(hosts[arguments.host], arguments.action)()
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
