"""The scenarios for the application on the cluster. Each runs under load, and ends with three ready pods."""

import copy
import json
import re
import subprocess
import time
from collections.abc import Callable

from coord._platform.clock import clock
from real.k8s import guide
from real.k8s.application import Application
from real.k8s.cluster import Cluster, wait
from real.k8s.load import Load
from support.pages import shell_variables

Scenario = Callable[[Application, Load], None]


def first_rollout(cluster: Cluster) -> tuple[Application, dict[str, object]]:
    """Add coord to a Deployment that runs without it, with the guide's own commands."""
    application, before = Application(cluster, "default", "deployment"), copy.deepcopy(guide.DEPLOYMENT)
    container = {"name": "app", "image": guide.IMAGE, "command": ["python", "-m", "http.server", "8000"]}
    before["spec"]["template"] = {
        "metadata": {"labels": before["spec"]["selector"]["matchLabels"]},
        "spec": {"containers": [container], "terminationGracePeriodSeconds": 1},
    }
    application.kubectl("apply -f -", stdin=json.dumps(before))
    application.await_rollout()
    started, directory = clock(), cluster.directory
    (directory / "orders.yaml").write_text((guide.EXAMPLE / "orders.yaml").read_text())
    commands = ["timeout", "300", "sh", "-ec", guide.DEPLOY_COMMANDS]
    subprocess.run(commands, cwd=directory, env=shell_variables(directory), check=True, stdout=subprocess.DEVNULL)
    results = {"rolled out (s)": round(clock() - started)}
    application.settle()
    application.await_lock()
    application.check_command()
    groups = {frozenset(application.voters(pod)) for pod in application.pods()}
    assert len(groups) == 1, f"the pods are in different groups: {groups}"
    return application, {**results, "first lock by (s)": round(clock() - started)}


def first_start_of_statefulset(cluster: Cluster) -> Application:
    """Apply the manifest of the deployment guide. Its volumes are reachable from every node, as network disks are."""
    application = Application(cluster, "fixed", "statefulset")
    cluster.kubectl("create namespace fixed")
    for number in range(3):
        (path := cluster.directory / f"volume{number}").mkdir()
        path.chmod(0o777)  # fsGroup does not apply to a hostPath
        spec = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": str(path)}}
        volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": path.name}, "spec": spec}
        cluster.kubectl("apply -f -", stdin=json.dumps(volume))
    key = (cluster.directory / "orders.key").read_text().split()[-1]
    application.kubectl(f"create secret generic orders --from-literal=coord={key}")
    application.kubectl("apply -f -", stdin=guide.STATEFULSET_MANIFEST)
    application.settle()
    application.await_lock()
    application.check_command()
    return application


def _release(application: Application) -> None:
    application.kubectl(f"set env {application.kind}/orders RELEASE={time.time()}")


def _require_three_voters(application: Application, load: Load, shrunk_before: int) -> None:
    # The log also shows a dip that the samples missed.
    assert load.fewest_voters >= 3 and _shrinks(application) == shrunk_before, "the group had fewer than three voters"


def _shrinks(application: Application) -> int:
    return sum(log.count("is stopping and has no replacement") for log in application.logs().values())


def rollouts(application: Application, load: Load, count: int = 10) -> None:
    """Start each rollout as soon as Kubernetes reports the previous one as complete."""
    shrunk = _shrinks(application)
    for _ in range(count):
        _release(application)
        application.await_rollout()
    application.settle()
    _require_three_voters(application, load, shrunk)


def rollback(application: Application, load: Load) -> None:
    """Undo a rollout after it has replaced one pod."""
    shrunk = _shrinks(application)
    _release(application)
    wait(lambda: any(pod.terminating for pod in application.pods()), "an old pod to terminate")
    application.kubectl("rollout undo deployment/orders")
    application.await_rollout()
    application.settle()
    _require_three_voters(application, load, shrunk)


def crash_loop(application: Application, load: Load) -> None:
    """Release a version that joins the group and is killed 9 s after each start. Undo it after its third start."""
    old = {pod.name for pod in application.pods()}
    command = ["sh", "-c", '"$@" & sleep 9; exit 1', "sh", *guide.CONTAINER["command"]]
    patch = {"spec": {"template": {"spec": {"containers": [{"name": "app", "command": command}]}}}}
    application.kubectl("patch deployment/orders --patch", json.dumps(patch))
    wait(lambda: any(pod.restarts >= 2 for pod in application.pods()), "two restarts")
    load.killed |= {pod.name for pod in application.pods()} - old
    application.kubectl("rollout undo deployment/orders")
    application.settle()
    assert {pod.name for pod in application.pods()} == old, "the bad release replaced a healthy pod"


def busy_node(application: Application, load: Load) -> None:
    """Run eight CPU-bound processes for 45 s, in a pod that requests a whole core. All nodes share the cores."""
    script = "for _ in 1 2 3 4 5 6 7 8; do while :; do :; done & done; sleep 45"
    container = {"name": "busy", "image": guide.IMAGE, "command": ["sh", "-c", script]}
    spec = {"restartPolicy": "Never", "containers": [{**container, "resources": {"requests": {"cpu": "1"}}}]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "busy"}, "spec": spec}
    application.kubectl("apply -f -", stdin=json.dumps(pod))
    application.kubectl("wait pod/busy --for=jsonpath={.status.phase}=Succeeded --timeout=200s")
    application.kubectl("delete pod/busy")
    assert load.fewest_ready == 3, "a pod became unready"


def drain(application: Application, load: Load, replicas: int = 3) -> None:
    """Drain the leader's node. The replacement pods must run on the other nodes."""
    node = application.leader().node
    application.cluster.kubectl(f"drain {node} --delete-emptydir-data --timeout=250s")
    application.settle(replicas)
    application.cluster.kubectl(f"uncordon {node}")


def scaling(application: Application, load: Load) -> None:
    """Scale to 10, to 1 and to 3 replicas. If there is another node, also drain the node of the only replica."""
    for replicas in (10, 1, 3):
        application.kubectl(f"scale deployment/orders --replicas={replicas}")
        application.settle(replicas)
        application.check_command()  # three of ten pods are spares
        if replicas == 1 and len(application.cluster.nodes) > 1:
            drain(application, load, 1)


def _spread(application: Application) -> None:
    """Replace pods until each has its own node. Kubernetes does not move pods to a node that has become available."""
    while len(by_node := {pod.node: pod for pod in application.pods()}) < 3:
        crowded = next(pod for pod in application.pods() if pod not in by_node.values())
        application.kubectl(f"delete pod {crowded.name}")
        application.settle()


def _lose_nodes(application: Application, load: Load, nodes: list[str]) -> None:
    """Kill the nodes, and delete them once they are unreachable, as a cloud's node controller does."""
    cluster = application.cluster
    survivors = {pod for pod in application.pods() if pod.node not in nodes}
    load.killed |= {pod.name for pod in application.pods() if pod.node in nodes}
    cluster.kill(*nodes)
    wait(lambda: not any(map(cluster.is_ready, nodes)), "Kubernetes to notice")
    assert survivors <= set(application.serving()), "a surviving pod left the Service"
    cluster.kubectl("delete node", *nodes)
    application.settle()


def killed_node(application: Application, load: Load) -> None:
    """Cut the power of the leader's node."""
    _spread(application)
    _lose_nodes(application, load, [application.leader().node])


def lost_majority(application: Application, load: Load) -> None:
    """Cut the power of two nodes. The last pod must stay ready, and recover the group."""
    application.kubectl("set env deployment/orders COORD_ON_MAJORITY_LOST=recover")
    application.await_rollout()
    application.settle()
    _spread(application)
    leader = application.leader().node
    _lose_nodes(application, load, [leader, next(node for node in application.cluster.nodes if node != leader)])
    assert load.fewest_ready >= 1, "the last pod left the Service"
    assert any(re.search("ERROR .*recovered group", log) for log in application.logs().values())


def all_pods_deleted(application: Application, load: Load) -> None:
    """Delete all pods of the StatefulSet together. The data must survive."""
    application.kubectl("delete pods --all")
    application.settle()
    assert {write.key for write in application.writes} <= set(application.stored_keys()), "writes were lost"


#: Each scenario, and the number of nodes that it needs.
DEPLOYMENT: dict[Scenario, int] = {
    rollouts: 1,
    rollback: 1,
    crash_loop: 1,
    busy_node: 1,
    drain: 2,
    scaling: 1,
    killed_node: 3,
    lost_majority: 3,
}
STATEFULSET: dict[Scenario, int] = {rollouts: 1, drain: 2, killed_node: 3, all_pods_deleted: 1}
#: Scenarios in which no majority is running for a while, so that writes may be lost or due times missed.
OUTAGES = (lost_majority, all_pods_deleted)
