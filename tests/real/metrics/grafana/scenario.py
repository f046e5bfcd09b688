"""The steps of the test. The machines do different amounts of work, so that a mix-up or a double count shows."""

import time

import coord
from real.metrics.grafana.cluster import NODES, WEB_1, WEB_2, WEB_3, GunicornCluster
from real.metrics.grafana.worker import BILLING, IMPORT, REPORT
from real.metrics.grafana.workload import Workload

LOCKS = CONTENDED, UNCONTENDED, LOST = "inventory", "customer/1", "export"
ELECTIONS = SCHEDULER, ABANDONED = "scheduler", "cleanup"
HOLD_SECONDS = 0.1
#: At the end, every member wins an election and commits writes.
RAFT_LEADERS = WEB_3, WEB_1, WEB_2, WEB_3
#: Writes of the largest values that make each member take exactly one snapshot.
LARGE_BYTES = coord.Options().max_value_bytes - 16
LARGE_WRITES = coord.Options().snapshot_bytes // LARGE_BYTES + 8


def work(cluster: GunicornCluster, workload: Workload) -> None:
    """Have every worker write, hold locks and run jobs. The workers of web-N do N times as much as those of web-1."""
    for share, node in enumerate(NODES, 1):
        for worker in cluster.workers(node):
            workload.put(worker, 5 * share)
            for _ in range(share):
                workload.send_request(node)
                workload.request_lock(worker, UNCONTENDED)
                workload.release(UNCONTENDED)
            workload.start_job(worker, REPORT)
            workload.end_job(REPORT, "succeeded")
        for result in ["succeeded"] + ["failed"] * share:
            workload.start_job(worker, BILLING)
            time.sleep(HOLD_SECONDS)
            workload.end_job(BILLING, result)
        workload.elect(cluster.workers(node)[1], SCHEDULER)
    queue = [worker for share, node in enumerate(NODES, 1) for worker in cluster.workers(node)[: share + 1]]
    for worker in queue:
        workload.request_lock(worker, CONTENDED)
    for _ in queue:
        time.sleep(HOLD_SECONDS)
        workload.release(CONTENDED)


def occupy_victims(cluster: GunicornCluster, workload: Workload) -> None:
    """Make the workers that `kill` will end hold locks and a leadership, which must then leave the gauges."""
    cluster.workers(WEB_2)[0].call("transfer_leadership", WEB_1)
    workload.elect(cluster.workers(WEB_1)[0], SCHEDULER)
    workload.request_lock(cluster.workers(WEB_1)[0], CONTENDED)
    workload.request_lock(cluster.workers(WEB_2)[-1], UNCONTENDED)


def kill(cluster: GunicornCluster, workload: Workload) -> None:
    """Kill the member of web-1, which leads the group and is scraped twice, and an ordinary worker of web-2."""
    cluster.kill_worker(workload.state.locks[UNCONTENDED][0].worker)
    cluster.kill_member(WEB_1)
    workload.forget_killed()


def abandon_lock(cluster: GunicornCluster, workload: Workload) -> None:
    """Acquire a lock whose TTL expires during the following work."""
    workload.request_lock(cluster.workers(WEB_3)[2], LOST, ttl=5.0)


def finish(cluster: GunicornCluster, workload: Workload) -> None:
    """Cause the rare events, and leave a job running and a lock held with waiters."""
    first, second, third = (cluster.workers(node) for node in NODES)
    workload.time_out_write(first[1])
    for node in RAFT_LEADERS:
        second[0].call("transfer_leadership", node)
        workload.put(cluster.workers(node)[1], 5)
    workload.put(third[1], LARGE_WRITES, LARGE_BYTES)
    workload.wait_for_loss(LOST)
    workload.elect(first[2], ABANDONED)
    workload.resign(ABANDONED, hook_fails=True)
    workload.elect(first[1], SCHEDULER)
    workload.schedule(third[1], REPORT)
    workload.abandon_schedule(second[1], BILLING)
    workload.start_job(first[3], IMPORT)
    for worker in (first[2], first[3], second[2], third[2]):
        workload.request_lock(worker, CONTENDED)
