"""The drill's faults, with their effect on the application and the verdict that the tools must reach."""

import base64
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from typing import NamedTuple

import pytest

import coord
from real.health.truth.groups import Elastic, Fixed, OnEtcd, OnPostgres, OnSmallPostgres, SmallQuota, WithSpare
from real.health.truth.judge import HARMLESS, REPORTED, SILENT, UNCHECKED
from real.health.truth.observations import CALLS, truth_of
from support.waiting import until


class Fault(NamedTuple):
    group: type
    inject: Callable
    #: A tool reports the fault if its answer matches this pattern. It is empty if there is nothing to report.
    sign: str
    #: The calls that fail on every host. The drill waits for this, so that a fault without effect cannot pass.
    breaks: tuple[str, ...] = ()
    verdict: str = REPORTED
    #: The entry of "not checked" that would cover the fault.
    part: str = ""


def await_write(group, host):
    since = time.monotonic()
    until(lambda: "write" not in truth_of(group, host, since).fails, f"a write on {host}", interval=0.1)


def marker(hosts, name):
    return lambda group: group.mark(hosts, name)


def cut_link(one, other):
    def inject(group):
        group.cut |= {one, other}
        group.network.cut([(one, other), (other, one)])

    return inject


def block_inbound_port(group):
    group.cut |= set(group.names)  # every member replies through its own connection to that port
    subprocess.run([*group.network.prefix("c"), "ip", "rule", "add", "sport", "7400", "blackhole"], check=True)


def crash_repeatedly(group):
    """Leave the host running at the end, because a crash loop is hardest to see while the host is up."""
    group.damaged.add("b")
    for _ in range(8):
        group.stop("b")
        until(lambda: group.status("a").get("failure_tolerance") == 0, "the crash", interval=0.5)
        group.boot("b")
        until(lambda: group.status("a").get("failure_tolerance") == 1, "the restart", interval=0.5)
        time.sleep(2)
        if any(problem["kind"] == "member unstable" for problem in group.status("a").get("problems", ())):
            return


def damage_disks(hosts, how):
    def inject(group):
        group.damaged |= set(hosts)
        group.mark(hosts, how)

    return inject


def stall_leader(group):
    group.transfer("c")
    damage_disks("c", "stalled")(group)


def set_clock_ahead(group):
    group.stop("b", signal.SIGTERM)
    group.mark("b", "ahead")
    group.boot("b")


def copy_data(group):
    """Copy the data directory of "b" to "x", as a snapshot of its disk would."""
    group.send_signal("b", signal.SIGSTOP)
    subprocess.run(["cp", "-a", group.path("b", "data"), group.path("x", "data")], check=True)
    group.send_signal("b", signal.SIGCONT)


def clone(group):
    copy_data(group)
    group.damaged.add("x")
    group.boot("x", COORD_NAME="b")


def restore_snapshot(group):
    copy_data(group)
    for _ in range(10):  # the workers make more than ten writes in each round
        await_write(group, "a")
    group.stop("b")
    shutil.rmtree(group.path("b", "data"))
    group.path("x", "data").rename(group.path("b", "data"))
    group.boot("b")


def fill_quota(group):
    for size in 60_000, 8000, 1000:
        until(lambda size=size: group.command("a", "put", f"filler/{time.monotonic_ns()}", "x" * size).returncode)


def hang_hook(group):
    """coord cannot know that a hook hangs until the hook is asked to stop."""
    group.mark("c", "hung-hook")
    group.command("a", "election", "transfer", "leader", "--timeout", "10")


def lose_peers(group):
    group.stop("b", signal.SIGTERM)
    group.boot("b", COORD_PEERS=None)


def scale_to_two(group):
    for host in "ade":
        group.dns_record(host).unlink()
        group.stop(host, signal.SIGTERM)


def lose_majority(group):
    def pause_two_voters():
        """On a busy machine, the group may have replaced a voter just before the pause."""
        group.arrange()
        *victims, survivor = group.voters
        group.send_signal(victims, signal.SIGSTOP)
        voters = {member["name"] for member in group.status(survivor).get("members", ()) if member["voter"]}
        if voters == set(group.voters):
            return victims
        group.send_signal(victims, signal.SIGCONT)
        return None

    group.stop(until(pause_two_voters, "two paused voters"))


def make_read_only(group):
    group.store_refuses_writes = True
    group.server.ask("ALTER SYSTEM SET default_transaction_read_only = on")
    group.server.ask("SELECT pg_reload_conf()")


def fill_postgres(group):
    group.store_refuses_writes = True
    group.disk_thread.submit(group.server.fill_disk).result()


def fill_etcd(group):
    group.store_refuses_writes = True
    value = base64.b64encode(bytes(2**19)).decode()
    with pytest.raises(coord.QuotaExceeded):
        until(lambda: not group.etcd.call("kv/put", key="AQ==", value=value))


def drop_hook(group):
    """Finish the rollout before a new process first checks the elections, which needs the default thresholds."""
    time.sleep(12)  # an election that was used only briefly is not expected to have a candidate
    group.mark(group.names, "hookless")
    group.mark(group.names, "default-thresholds")
    for host in group.names:
        group.stop(host, signal.SIGTERM)
        group.boot(host)
        await_write(group, host)


def drop_hook_before_snapshot(group):
    """A command finds the election only until the next snapshot, so force a snapshot before the check."""
    drop_hook(group)
    with coord.connect(group.settings("a")["COORD_ENDPOINTS"]) as client:
        for _ in range(80):
            client.config.put("filler", "x" * 60_000, timeout=60)


_NO_STORE = r"unreachable:|(?i:connection refused|cannot reach|cannot connect)"
_VACANT = {"sign": "no candidate:", "breaks": ("lead",), "part": "elections without a candidate"}
_VACANT_BEFORE_SNAPSHOT = _VACANT | {"part": "elections that lost all candidates"}
_HUNG = {"sign": "lock wait:", "breaks": ("lock",), "part": "lock calls that time out"}

FAULTS = {
    "leader-link-cut": Fault(Fixed, cut_link("a", "c"), "link:|member down:"),
    "follower-link-cut": Fault(Fixed, cut_link("b", "c"), "link:"),
    "inbound-port-blocked": Fault(Fixed, block_inbound_port, "link:|member down:"),
    "crash-loop": Fault(Fixed, crash_repeatedly, "member unstable:"),
    "leader-disk-stalls": Fault(Fixed, stall_leader, "disk:"),
    "slow-syncs": Fault(Fixed, damage_disks("abc", "slow"), "disk:|quorum:", CALLS),
    "read-only-disk": Fault(Fixed, damage_disks("b", "read-only"), "disk:|member down:|Read-only"),
    "clock-ahead": Fault(Fixed, set_clock_ahead, "clock:", part="clock"),
    "clone": Fault(Fixed, clone, "link:|refused:"),
    "restored-snapshot": Fault(Fixed, restore_snapshot, "", verdict=HARMLESS),
    "quota-full": Fault(SmallQuota, fill_quota, "writes:", ("grow",)),
    "hook-hangs": Fault(Fixed, hang_hook, "(?m)failing: election|failing:$", ("lead",)),
    "peers-lost": Fault(Fixed, lose_peers, "", verdict=HARMLESS),
    "scale-to-two": Fault(Elastic, scale_to_two, "", verdict=HARMLESS),
    "dns-fails": Fault(Elastic, marker(Elastic.names, "no-dns"), "does not resolve", verdict=SILENT),
    "majority-lost": Fault(Elastic, lose_majority, "quorum:", CALLS),
    "spare-in-outage": Fault(WithSpare, lose_majority, "quorum:|unreachable:", CALLS),
    "postgres-down": Fault(OnPostgres, lambda group: group.server.stop(), _NO_STORE, CALLS),
    "postgres-read-only": Fault(OnPostgres, make_read_only, "writes:|unreachable:|read-only", CALLS),
    "postgres-full": Fault(OnSmallPostgres, fill_postgres, "writes:|unreachable:|No space left", CALLS),
    "postgres-hook-dropped": Fault(OnPostgres, drop_hook_before_snapshot, **_VACANT_BEFORE_SNAPSHOT, verdict=UNCHECKED),
    "postgres-hung-holder": Fault(OnPostgres, marker("bc", "hung-holder"), **_HUNG),
    "etcd-down": Fault(OnEtcd, lambda group: group.etcd.servers[0].kill(), _NO_STORE, CALLS),
    "etcd-full": Fault(OnEtcd, fill_etcd, "writes:|NOSPACE", CALLS),
    "etcd-hook-dropped": Fault(OnEtcd, drop_hook, **_VACANT, verdict=UNCHECKED),
    "etcd-hung-holder": Fault(OnEtcd, marker("bc", "hung-holder"), **_HUNG, verdict=UNCHECKED),
}
