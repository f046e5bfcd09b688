"""Start a real Kubernetes cluster, and run the files of the Kubernetes guide on it under writes, locks and a schedule.

Needs root, cgroup v1, micromamba and Debian's package lists. Run nothing else on the machine meanwhile. The cluster has
its own namespaces and one temporary directory, and the run fails if anything outside them has changed.
"""

import argparse
import os
import shutil
import sys
import tempfile
import traceback
from functools import partial
from pathlib import Path

from coord._platform.clock import clock
from real.elastic.fleet import python_environment
from real.k8s import images, isolation, programs, scenarios
from real.k8s.application import Application
from real.k8s.cluster import Cluster
from real.k8s.load import Load

_NAMES = [*(scenario.__name__ for scenario in scenarios.DEPLOYMENT), "statefulset"]


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python tests kubernetes", description=__doc__)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"default: all of {', '.join(_NAMES)}")
    parser.add_argument("--nodes", type=int, choices=(1, 2, 3), default=3, help="skips scenarios that need more (3)")
    parser.add_argument("--rollouts", type=int, default=10, help="of the Deployment (10)")
    parser.add_argument("--tools", type=Path, help="keep the downloads in this directory for the next run")
    parser.add_argument("--keep", action="store_true", help="keep the logs of a clean run too")
    parser.add_argument("--inside", nargs=3, type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(_NAMES):
        parser.error(f"unknown scenarios: {', '.join(sorted(unknown))}")
    if options.rollouts < 1:
        parser.error("--rollouts must be at least 1")
    if missing := [program for program in programs.REQUIRED if not shutil.which(program)]:
        parser.error(f"these programs are missing: {', '.join(missing)}")
    if os.geteuid() != 0 or "memory" not in isolation.own_cgroups():
        parser.error("the cluster needs root and cgroup v1")
    return options


def report(name: str, results: dict[str, object]) -> None:
    print(f"{name}: {', '.join(f'{what}: {value}' for what, value in results.items())}", flush=True)


def run_scenarios(application: Application, chosen: dict[scenarios.Scenario, int], nodes: int, rollouts: int) -> bool:
    """Run the scenarios for which the cluster is large enough, and return whether all passed."""
    passed = True
    for scenario in (scenario for scenario, needed in chosen.items() if needed <= nodes):
        application.cluster.grow(nodes)
        name, started, load = f"{application.kind} {scenario.__name__}", clock(), Load(application)
        with load.running():
            (partial(scenario, count=rollouts) if scenario is scenarios.rollouts else scenario)(application, load)
            application.await_lock()
        try:
            results = load.check(majority_survived=scenario not in scenarios.OUTAGES)
        except AssertionError as error:  # the application still runs, so the other scenarios can continue
            results, passed = {"FAILED": error}, False
        report(name, {"duration (s)": round(clock() - started), **results})
    return passed


def run_inside(options: argparse.Namespace) -> int:
    """Run as process 1 of the cluster's namespaces."""
    directory, tools, archive = options.inside
    isolation.protect_machine(directory)
    cluster, names = Cluster(directory, archive, programs.cni_plugins(tools)), options.scenarios or _NAMES
    try:
        cluster.grow(options.nodes)
        application, results = scenarios.first_rollout(cluster)
        report("deployment first_rollout", results)
        chosen = {scenario: nodes for scenario, nodes in scenarios.DEPLOYMENT.items() if scenario.__name__ in names}
        passed = run_scenarios(application, chosen, options.nodes, options.rollouts)
        if "statefulset" in names:
            application.kubectl("delete deployment/orders")
            cluster.grow(options.nodes)
            application = scenarios.first_start_of_statefulset(cluster)
            passed &= run_scenarios(application, scenarios.STATEFULSET, options.nodes, 1)
    except Exception:
        traceback.print_exc()
        print(cluster.kubectl("get nodes,pods --all-namespaces --output wide"))
        (cluster.logs / "events.txt").write_text(cluster.kubectl("get events --all-namespaces"))
        return 1
    return 0 if passed else 1


def main() -> int:
    options = parse()
    if options.inside:
        return run_inside(options)
    directory = Path(tempfile.mkdtemp(prefix="coord-kubernetes-"))
    print(f"Working in {directory}", flush=True)
    tools = (options.tools or directory / "tools").resolve()
    programs.download(tools)
    archive = images.build(tools, directory / "images")
    variables = {"PATH": programs.search_path(tools), "HOME": str(directory), "TMPDIR": str(directory)}
    command = [sys.executable, "-m", "real.k8s", *sys.argv[1:], "--inside", *map(str, (directory, tools, archive))]
    code = isolation.run(command, directory, python_environment(directory) | variables)
    if code or options.keep:
        for path in directory.iterdir():
            if path.is_dir() and path.name != "logs":
                shutil.rmtree(path)
        print(f"{'FAILED' if code else 'Passed'}. The machine is unchanged. The logs are in {directory}/logs.")
    else:
        shutil.rmtree(directory)
        print("Passed. The machine is unchanged.")
    return code


sys.exit(main())
