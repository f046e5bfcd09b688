"""Compare Patroni's failover times with coord, etcd and raft by repeatedly killing the primary's machine.

Afterwards, the etcd and raft clusters are migrated to coord as README.md describes. The run fails if the coord cluster
ever has two primaries, or if its median failover time is longer than with etcd.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

import sandbox
from checker import of_second_primaries
from machines import LOOP_WAIT, Cluster, until

STORES = ["coord", "etcd", "raft"]


def fail_over(store, kills):
    """Return the cluster, and the seconds from each kill to the first write that another machine accepted."""
    cluster, seconds = Cluster(store), []
    for number in range(kills):
        primary = cluster.await_whole()
        for _ in range(3):  # gives the restarted machine time to announce itself
            primary.await_renewal()
        # Failover time depends mostly on the age of the leader key, so use the same ages for all stores.
        time.sleep(LOOP_WAIT * number / kills)
        killed = time.monotonic()
        primary.kill()
        write = cluster.await_write(time.monotonic())
        seconds.append(write.ended - killed)
        print(f"{primary.name} killed, {write.machine} writes after {seconds[-1]:.2f} s")
        primary.start(store, cluster.machines)
    cluster.await_whole()
    return cluster, seconds


def move_to_coord(cluster):
    primary = cluster.await_whole()

    def patronictl(*words):
        command = [sys.executable, "-c", "from patroni.ctl import ctl; ctl()", "-c", primary.file, *words]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=120).stdout

    def state():
        started = primary.ask("SELECT pg_postmaster_start_time()")
        return started, cluster.await_write(time.monotonic()).timeline, patronictl("show-config")

    patronictl("edit-config", "--force", "--set", "maximum_lag_on_failover=7654321")
    before = state()
    patronictl("pause", "--wait")
    for machine in cluster.machines:
        machine.patroni.terminate()
    until("Patroni to exit", lambda: not any(machine.patroni.is_running() for machine in cluster.machines))
    for machine in cluster.machines:
        machine.start("coord", cluster.machines)
    for _ in range(2):
        primary.await_renewal()
    patronictl("resume", "--wait")
    primary.await_renewal()
    assert cluster.await_whole() is primary and state() == before and not of_second_primaries(cluster.writes)
    print(f"{primary.name} moved to coord: still primary, not restarted, with the same configuration")


def compare(stores, kills):
    subprocess.run([sys.executable, "-m", "coord", "keygen", "patroni.key"], check=True, stdout=subprocess.DEVNULL)
    with ThreadPoolExecutor() as pool:
        runs = {store: pool.submit(fail_over, store, kills) for store in stores}
    print("| store | kills | shortest | median | longest | writes | by a second primary |\n|---|" + "---:|" * 6)
    clusters, medians = {}, {}
    for store, run in runs.items():
        clusters[store], seconds = run.result()
        medians[store], writes = median(seconds), clusters[store].writes
        times = " | ".join(f"{of(seconds):.2f} s" for of in (min, median, max))
        print(f"| {store} | {kills} | {times} | {len(writes):,} | {len(of_second_primaries(writes))} |")
    assert not of_second_primaries(clusters.pop("coord").writes), "The coord cluster had two primaries."
    with ThreadPoolExecutor() as pool:
        list(pool.map(move_to_coord, clusters.values()))
    assert "etcd" not in medians or medians["coord"] <= medians["etcd"], (
        "Failover was slower with coord than with etcd."
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--checkout", type=Path, help="a Patroni source checkout (default: the installed Patroni)")
    parser.add_argument("--kills", type=int, default=10)
    parser.add_argument("--beside", nargs="*", choices=STORES[1:], default=STORES[1:], help="stores to compare with")
    given = parser.parse_args()
    if given.kills < 1:
        parser.error("--kills must be at least 1")
    if "etcd" in given.beside and not shutil.which("etcd"):
        parser.error("etcd is not installed. On Debian, run: apt-get install etcd-server")
    directory = Path(tempfile.mkdtemp(prefix="patroni-"))
    shutil.copytree(Path(__file__).parent, directory, dirs_exist_ok=True)
    sandbox.add_patroni(directory, given.checkout)
    print(f"Logs are in {directory}. They are kept if the run fails.", flush=True)
    program = f"import failover; failover.compare({['coord', *given.beside]}, {given.kills})"
    status = sandbox.run(["-c", program], directory, timeout=600 + 180 * given.kills)
    if status == 0:
        shutil.rmtree(directory)
    return status


if __name__ == "__main__":
    sys.exit(main())
