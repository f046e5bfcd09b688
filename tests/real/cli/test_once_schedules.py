"""`coord once ls` shows the next due time of each schedule."""

import time
from contextlib import ExitStack

import pytest

import coord
from coord._consensus.security.keys import generate
from coord._records.job_summary import record_path
from coord._records.timetable import period_key
from real.cli.once_calls import DECADE, RARE, declare
from support.command_line import output, parsed, run
from support.ports import free_addresses


def test_schedules_are_listed_by_a_running_and_a_stopped_member(workdir):
    at = "-d", str(workdir / "d")
    with coord.Node("a", data_dir=workdir / "d", registry=None) as node:
        node.once("plain", key="monday")(lambda: None)()
        replaced = {"when": 60, "tz": "UTC", "since": 0, "next": 60, "renewed": 0}
        node.config["coord/schedule/report/replaced"] = replaced
        node.config["coord/schedule/foreign/1"] = replaced | {"next": 1e300}
        node.config["coord/schedule/foreign/2"] = "text"
        job, report = declare(node, "report", RARE, "Europe/Berlin")
        job()
        _, never = declare(node, "report/never", DECADE)
        listed, text = parsed("once", "ls", *at), output("once", "ls", *at)
        assert [(one["name"], one["state"], one.get("schedule")) for one in listed] == [
            ("plain", "done", None),
            ("report", "done", report),
            ("report/never", "scheduled", never),
        ]
        assert (listed[2]["key"], listed[2]["began"]) == (period_key(never["next"]), None)
        assert listed[2].keys() <= listed[1].keys()
        for entry in listed:
            assert parsed("once", "ls", entry["name"], *at) == [entry]
        assert "SCHEDULE" not in output("once", "ls", "plain", *at)

    first, second = (time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(one["next"])) for one in (report, never))
    width = max(len(first), len(second))
    assert text.splitlines()[3:] == [
        "",
        f"SCHEDULE      WHEN        TZ             {'NEXT':{width}}  OVERDUE",
        f"report        0 2 29 2 *  Europe/Berlin  {first:{width}}  -",
        f"report/never  315360000   UTC            {second:{width}}  -",
    ]
    stopped = run("once", "ls", *at)
    assert (stopped.returncode, stopped.stdout) == (0, text)
    assert "is not reachable" in stopped.stderr


def test_overdue_schedules_are_marked(workdir):
    at, due = ("-d", str(workdir / "d")), time.time() - 7200
    with coord.Node("a", data_dir=workdir / "d", registry=None) as node, ExitStack() as holds:
        for name, period in {"abandoned": 86_400, "dead": 86_400, "hung": 3600, "slow": 86_400}.items():
            if name in ("hung", "slow"):
                holds.enter_context(node.lock(f"once:{name}"))
            times = {"since": 0, "next": due, "following": due + period, "renewed": 0}
            node.config[f"coord/schedule/{name}/1"] = {"when": period, "tz": "UTC", **times}
            node.config[record_path(name, period_key(due - period))] = {"state": "done", "began": due - period}
            if name != "abandoned":
                node.config[record_path(name, period_key(due))] = {"state": "running", "began": due}
        listed, text = parsed("once", "ls", *at), output("once", "ls", *at)
    hours = {one["name"]: one["schedule"]["overdue"] // 3600 for one in listed}
    assert hours == {"abandoned": 2, "dead": 2, "hung": 1, "slow": 0}
    assert [one["state"] for one in listed if one["state"] != "done"] == ["interrupted", "running", "running"]
    abandoned, _, hung, slow = (line.split()[-1] for line in text.splitlines()[-4:])
    assert (int(abandoned.removesuffix("s")) // 3600, int(hung.removesuffix("s")) // 3600, slow) == (2, 1, "-")


@pytest.mark.parametrize("prefix", ["coord/", "coord/once/"])
def test_the_runs_are_listed_without_the_permission_to_read_schedules(workdir, prefix):
    address, allowed = next(free_addresses()), workdir / "allowed"
    member, client = (generate(str(workdir / name)) for name in ("member.key", "client.key"))
    allowed.write_text(f"member a {member}\nclient * {client} read={prefix}\n")
    allowed.chmod(0o644)
    keys = coord.Keys.load(workdir / "member.key", allowed)
    with coord.Node("a", bind=address, peers={"a": address}, data_dir=workdir / "d", keys=keys, registry=None) as node:
        job, schedule = declare(node, "report", DECADE)
        job()
        done = run(
            "once", "ls", "--endpoints", address, "--key", str(workdir / "client.key"), "--allowed", str(allowed)
        )
    assert done.returncode == 0 and "done" in done.stdout
    assert (str(schedule["when"]) in done.stdout) == (prefix == "coord/")
    assert ("Schedules are not listed" in done.stderr) == (prefix != "coord/")
