"""An on-call drill: after each fault, all hosts report the same problems, and the repair clears them.

The test checks each route by which an operator learns of a problem: `coord status`, the status page, the metric
`coord_problem`, the log, the health checks, `coord doctor` and `ok-to-stop`.
"""

import json
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from coord._reporting import work_problems as work
from real.health.hosts import NAMES, DrillHosts
from support.harness import SECRET
from support.ports import free_port
from support.slow import slow
from support.waiting import LONG_WAIT, until


class Event(NamedTuple):
    cause: Callable
    repair: Callable
    #: The expected problems, each as "kind: name".
    problems: set[str]
    #: The failure tolerance, or None if no running host can know it.
    tolerance: int | None
    #: Every running host's status contains this text.
    remedy: str = ""
    #: A host that the group refuses, and which therefore has no leader.
    outcast: str = ""


def nothing(hosts):
    pass


def empty_disk(hosts):
    hosts.kill("web-3")
    shutil.rmtree(hosts.data_dir("web-3"))
    hosts.start("web-3")


def replace_member(hosts):
    until(lambda: not hosts.command("web-1", "member", "replace", "web-3", hosts.addresses["web-3"]).returncode)


def move_to_new_address(hosts):
    hosts.kill("web-3")
    shutil.rmtree(hosts.data_dir("web-3"))
    hosts.addresses["web-3"] = f"tcp://127.0.0.1:{free_port()}"
    replace_member(hosts)
    hosts.start("web-3", COORD_JOIN="1")


def fill_disk(hosts):
    def web_1_leads():
        leader = hosts.status("web-1")["leader"]
        if leader not in (None, "web-1"):
            hosts.command(leader, "transfer", "web-1")
        return leader == "web-1"

    until(web_1_leads)
    hosts.marker("web-3", "full").touch()
    for _ in range(80):  # the log has reserved some space
        until(lambda: not hosts.command("web-1", "put", "key", "x" * 60_000).returncode)


def fill_disk_and_stop_other(hosts):
    fill_disk(hosts)
    until(lambda: hosts.status("web-1")["conditions"].get("web-3") == "disk")
    assert "too few responsive voters" in hosts.command("web-1", "member", "remove", "web-2").stderr
    hosts.kill("web-2")


def free_disk(hosts):
    hosts.marker("web-3", "full").unlink()


def deploy(hosts, has_hook):
    """Restart the hosts as the manual describes."""
    for name in NAMES:
        (Path.unlink if has_hook else Path.touch)(hosts.marker(name, "hookless"))
        assert hosts.command(name, "member", "ok-to-stop", name, "--wait", "2m").returncode == 0
        hosts.restart(name)


DRILL = {
    "dead host": Event(lambda hosts: hosts.kill("web-3"), nothing, {"member down: web-3"}, 0, "Start the application"),
    "wrong secret": Event(
        lambda hosts: hosts.restart("web-3", COORD_SECRET=SECRET[::-1]),
        lambda hosts: hosts.restart("web-3"),
        {"refused: web-3"},
        0,
        "Give web-3 the same COORD_SECRET",
        outcast="web-3",
    ),
    "different peers": Event(
        lambda hosts: hosts.restart("web-3", COORD_PEERS=f"{hosts.peers()},web-4=tcp://127.0.0.1:{free_port()}"),
        nothing,
        set(),
        1,
    ),
    "empty disk": Event(empty_disk, replace_member, {"refused: web-3"}, 0, "member replace web-3", outcast="web-3"),
    "new address": Event(move_to_new_address, nothing, set(), 1),
    "full disk": Event(fill_disk, free_disk, {"disk: web-3"}, 0, "Free up space"),
    "full disk and dead host": Event(
        fill_disk_and_stop_other, free_disk, {"quorum: coord", "disk: web-3", "member down: web-2"}, -1, "Free up space"
    ),
    "hook dropped": Event(
        lambda hosts: deploy(hosts, has_hook=False),
        lambda hosts: deploy(hosts, has_hook=True),
        {"no candidate: election 'leader'"},
        1,
        "Check that its workers are running",
    ),
    "hung holder": Event(
        lambda hosts: hosts.marker("web-3", "hang").touch(),
        lambda hosts: hosts.marker("web-3", "hang").unlink(),
        {"lock wait: billing"},
        1,
        "coord lock release",
    ),
    "two hosts lost": Event(
        lambda hosts: hosts.kill("web-2", "web-3"), nothing, {"quorum: coord"}, None, "coord recover"
    ),
}
IN_CI = ("hung holder",)
HEALTHY = Event(nothing, nothing, set(), 1)


def listed(report):
    """Return the problems of a report, except for the notice that its other data is old."""
    return {f"{one['kind']}: {one['name']}" for one in report.get("problems", ()) if one["kind"] != "stale"}


def eventually(read, expected, what):
    seen = [None]
    try:
        until(lambda: seen.append(read()) or seen[-1] == expected, seconds=LONG_WAIT + 30, interval=0.2)
    except AssertionError as error:
        raise AssertionError(f"{what} is {seen[-1]}, not {expected}") from error


def check_listings(hosts, name, event):
    def status():
        reply = hosts.status(name)
        return listed(reply), reply.get("failure_tolerance"), reply.get("quorum_ok"), event.remedy in json.dumps(reply)

    def logged():
        active = hosts.logged(name)
        if tolerance is None:  # without a leader, a host cannot know whether an earlier problem has cleared
            return active & event.problems
        # A member that restarts slowly is down before it is refused. Both problems clear only when it is healthy.
        troubled = {problem.partition(": ")[2] for problem in event.problems} & set(NAMES)
        return {one for one in active if one in event.problems or one.partition(": ")[2] not in troubled}

    tolerance = None if name == event.outcast else event.tolerance
    can_commit = tolerance is not None and tolerance >= 0
    kinds = {problem.partition(":")[0] for problem in event.problems}
    eventually(status, (event.problems, tolerance, can_commit, True), f"the status on {name}")
    eventually(lambda: listed(json.loads(hosts.get(name, "report.json")[1] or "{}")), event.problems, f"{name}'s page")
    eventually(lambda: hosts.exported_kinds(name), kinds, f"the metric on {name}")
    eventually(logged, event.problems, f"the log on {name}")
    assert hosts.get(name, "livez")[0] == 200
    if not can_commit or name != "web-3":
        eventually(lambda: hosts.get(name, "readyz")[0], 200 if can_commit else 503, f"/readyz on {name}")


def check_commands(hosts, name, event):
    def doctor():
        done = hosts.command(name, "doctor", "--seconds", "0.1", "-o", "json")
        found = [one for one in json.loads(done.stdout)["findings"] if one["check"] == "health" and one["mark"] != "ok"]
        problems = {": ".join(one["found"].split(": ")[:2]) for one in found} - {"stale: coord"}
        return problems, done.returncode == 1 and any(one["mark"] == "wrong" for one in found)

    eventually(doctor, (event.problems, event.tolerance != 1), f"doctor on {name}")
    assert hosts.command(name, "status").returncode == 0
    if event.tolerance != 1:
        assert hosts.command(name, "member", "ok-to-stop", "web-1").returncode == 1
    if event.tolerance in (0, 1) and name != event.outcast:
        assert hosts.command(name, "member", "ok-to-stop", "web-3", "--wait", "1m").returncode == 0


def check_client(hosts, event):
    def status():
        return listed(json.loads(hosts.remote_command("web-1", "status", "-o", "json").stdout or "{}"))

    eventually(status, event.problems, "the status with --endpoints")
    if "quorum: coord" in event.problems:
        reason = "coord recover" if event.tolerance is None else "web-3 cannot write its log"
        until(lambda: reason in hosts.command("web-1", "put", "key", "v", "--timeout", "0.5").stderr)
        until(lambda: reason in hosts.remote_command("web-1", "put", "key", "v", "--timeout", "4").stderr)


@pytest.mark.parametrize("thresholds", ["short", *slow("default")])
@pytest.mark.parametrize("title", [*IN_CI, *slow(*(name for name in DRILL if name not in IN_CI))])
def test_every_route_reports_the_event_until_it_is_repaired(harness, title, thresholds, monkeypatch):
    event = DRILL[title]
    if thresholds == "short":  # as in drill_daemon.py, for the commands that are clients
        monkeypatch.setattr(work, "LONG_WAIT_SECONDS", 3.0)
        monkeypatch.setattr(work, "VACANT_SECONDS", 1.0)
    hosts = DrillHosts(harness, thresholds)

    def start_all():
        for name in set(NAMES) - hosts.running.keys():
            hosts.start(name)
        for name in NAMES:
            check_listings(hosts, name, HEALTHY)

    start_all()
    for name in NAMES:
        until(lambda name=name: all(member["incarnation"] for member in hosts.status(name)["members"]))
        until(lambda name=name: "coord_election_has_leader{" in hosts.get(name, "metrics")[1])
    event.cause(hosts)
    for name in hosts.running:
        check_listings(hosts, name, event)
    for name in hosts.running:
        check_commands(hosts, name, event)
    for name in set(NAMES) - hosts.running.keys():
        doctor = hosts.command(name, "doctor", "--seconds", "0.1")
        assert doctor.returncode == 1 and f"member {name!r} is not running" in doctor.stdout
    check_client(hosts, event)
    event.repair(hosts)
    start_all()
